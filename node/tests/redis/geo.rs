//! Tests the geospatial commands.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::support::beside::Beside;
use crate::support::{Door, Reply, line};

const LATITUDE_MAX: f64 = 85.051_128_78;

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_get_the_replies_of_redis() {
    Beside::open().replay(include_str!("support/geo.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn random_searches_get_the_replies_of_redis() {
    let (mut both, mut rng) = (Beside::open(), SmallRng::seed_from_u64(1));
    let point =
        |rng: &mut SmallRng| format!("{} {}", rng.random_range(-8.0..8.0), rng.random_range(40.0..52.0));
    for member in 0..400 {
        both.script(&format!("GEOADD g {} m{member}\nGEOHASH g m{member}", point(&mut rng)));
    }
    for round in 0..300 {
        let [width, height] = [(); 2].map(|()| rng.random_range(1..400));
        let shape = [format!("BYRADIUS {width} km"), format!("BYBOX {width} {height} mi")];
        let order = ["ASC", "DESC COUNT 5", "", "COUNT 3 ANY", "COUNT 4"][round % 5];
        let (centre, shape) = (point(&mut rng), &shape[round % 2]);
        both.script(&format!("GEOSEARCH g FROMLONLAT {centre} {shape} {order} WITHDIST WITHHASH WITHCOORD"));
    }
}

#[test]
fn positions_have_seventeen_decimals_in_both_protocols() {
    let (_door, mut client) = Door::with_client();
    client.say("GEOADD g 0 0 origin");
    assert_eq!(client.say("GEOPOS g origin").items()[0].items()[0].text(), "0.00000268220901489");
    client.say("HELLO 3");
    let latitude = line(",0.00000126736058093");
    assert_eq!(client.say("GEOPOS g origin").items()[0].items()[1], latitude);
}

#[test]
fn scores_that_are_not_geohashes_cause_no_failure() {
    let (_door, mut client) = Door::with_client();
    client.say("ZADD z inf a -inf b -5 c 1e30 d 0.5 e");
    for request in ["GEOPOS z a b c d e", "GEOHASH z a b c d e"] {
        assert_eq!(client.say(request).items().len(), 5);
    }
    for shape in ["BYRADIUS inf km", "BYBOX inf inf m", "BYBOX 1e308 1e308 mi"] {
        assert_eq!(client.say(&format!("GEOSEARCH z FROMMEMBER a {shape}")).items().len(), 1, "{shape}");
    }
}

/// Returns a longitude and a latitude, which are often at or near the ends of their ranges.
fn extreme_point(rng: &mut SmallRng) -> [f64; 2] {
    [180.0, LATITUDE_MAX].map(|max| {
        let inset = [0.0, 0.001, 0.1, 1.0][rng.random_range(0..4)] * rng.random_range(0.0..max);
        if rng.random() { max - inset } else { inset - max }
    })
}

fn distance_km(from: [f64; 2], to: [f64; 2]) -> f64 {
    let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
    let across = from[1].to_radians().cos() * to[1].to_radians().cos() * haversine(to[0] - from[0]);
    2.0 * 6_372.797_560_856 * (haversine(to[1] - from[1]) + across).min(1.0).sqrt().asin()
}

/// Redis itself misses members in some of these searches, so a scan of all members is the reference.
#[test]
fn searches_near_the_poles_and_the_date_line_find_every_member_once() {
    let (door, mut rng) = (Door::open(), SmallRng::seed_from_u64(2));
    let mut client = door.client();
    let mut members = Vec::new();
    for name in (0..500).map(|member| format!("m{member}")) {
        let [longitude, latitude] = extreme_point(&mut rng);
        client.say(&format!("GEOADD g {longitude} {latitude} {name}"));
        let stored = client.say(&format!("GEOPOS g {name}"));
        members
            .push((name, [0, 1].map(|axis| stored.items()[0].items()[axis].text().parse::<f64>().unwrap())));
    }
    for round in 0..1_500 {
        let (centre, is_circle) = (extreme_point(&mut rng), round % 2 == 0);
        let [width, height] = [(); 2].map(|()| 10_f64.powf(rng.random_range(-1.0..4.7)));
        let is_inside = |point: [f64; 2]| {
            let corner = [centre[0], point[1]];
            let is_in_box =
                distance_km(corner, point) <= width / 2.0 && distance_km(corner, centre) <= height / 2.0;
            if is_circle { distance_km(centre, point) <= width } else { is_in_box }
        };
        let shape = if is_circle { format!("BYRADIUS {width}") } else { format!("BYBOX {width} {height}") };
        let request = format!("GEOSEARCH g FROMLONLAT {} {} {shape} km", centre[0], centre[1]);
        let found = client.say(&request);
        let expected =
            BTreeSet::from_iter(members.iter().filter(|it| is_inside(it.1)).map(|it| it.0.as_str()));
        assert_eq!(BTreeSet::from_iter(found.items().iter().map(Reply::text)), expected, "{request}");
        assert_eq!(found.items().len(), expected.len(), "{request}");
    }
}
