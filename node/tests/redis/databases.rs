//! Tests the 16 databases across several nodes. `differential.rs` compares a single node with Redis.

use std::num::NonZeroU16;

use rumour::ClusterKey;
use rumour::placement::Replicas;

use crate::support::{Client, Door, eventually, line};

const ONE: Replicas = Replicas::Count(NonZeroU16::MIN);

fn in_database(door: &Door, database: u8) -> Client {
    let mut client = door.client();
    assert_eq!(client.say(&format!("SELECT {database}")), line("+OK"));
    client
}

#[test]
fn databases_are_shared_across_nodes_and_isolated() {
    let key = ClusterKey::generate().unwrap();
    let one = Door::open_on(|node| node.name("one").cluster_key(key.clone()).replicas(ONE), |_| {});
    let seed = one.node.addr().to_string();
    let other = Door::open_on(|node| node.name("other").cluster_key(key).seed(seed).replicas(ONE), |_| {});
    let owned = || other.node.status().slots.served > 4_000 && !other.node.status().slots.moving;
    eventually("both own some keys", || owned() && !one.node.status().slots.moving);
    let (mut here, mut there) = (in_database(&one, 3), in_database(&other, 3));
    let mut default = one.client();
    let names: Vec<String> = (0..40).map(|n| format!("k{n:02}")).collect();
    for name in &names {
        assert_eq!(here.call(&["SET", name, "three"]), line("+OK"));
        assert_eq!(default.call(&["SET", name, "none"]), line("+OK"));
    }
    for n in 0..4_000 {
        default.call(&["SET", &format!("other{n}"), "v"]);
    }
    for name in &names {
        assert_eq!(there.call(&["GET", name]).text(), "three", "{name}");
    }
    let (found, calls) = there.scan("");
    assert!(found == names && calls < 20, "{calls} calls: {found:?}");
    there.send(b"SET k00 piped\r\nGET k00\r\nSELECT 4\r\nGET k00\r\nSELECT 3\r\nGET k00\r\n");
    let replies = [(); 6].map(|()| there.reply());
    assert_eq!((replies[1].text(), &replies[3], replies[5].text()), ("piped", &line("$-1"), "piped"));
    assert_eq!(there.say("FLUSHDB"), line("+OK"));
    eventually("the other node has heard of it", || in_database(&one, 3).say("DBSIZE").number() == Some(0));
    assert_eq!(here.say("GET k01"), line("$-1"));
    assert_eq!(default.say("GET k01").text(), "none");
    here.say("SET stays 1");
    assert_eq!(default.say("FLUSHDB"), line("+OK"));
    assert_eq!(default.say("EXISTS k01 other1").number(), Some(0));
    eventually("the write has reached its owner", || there.say("EXISTS stays").number() == Some(1));
    assert_eq!(default.say("FLUSHALL"), line("+OK"));
    eventually("all are empty", || in_database(&other, 3).say("EXISTS stays").number() == Some(0));
}

#[test]
fn invalidations_are_scoped_to_the_selected_database() {
    let door = Door::open();
    let (mut first, mut second) = (in_database(&door, 0), in_database(&door, 2));
    let exists = |client: &mut Client| client.say("EXISTS page:1").number();
    for what in ["TAG t", "PREFIX page:", "PATTERN *:1"] {
        for client in [&mut first, &mut second] {
            assert_eq!(client.say("RUMOUR.SET page:1 v TAGS 1 t"), line("+OK"));
        }
        assert_eq!(first.say(&format!("RUMOUR.INVALIDATE {what}")), line("+OK"));
        assert_eq!([&mut first, &mut second].map(exists), [Some(0), Some(1)]);
        first.say("RUMOUR.SET page:1 v TAGS 1 t");
        assert_eq!(second.say(&format!("RUMOUR.INVALIDATE {what}")), line("+OK"));
        assert_eq!([&mut first, &mut second].map(exists), [Some(1), Some(0)]);
    }
}

#[test]
fn keys_of_other_databases_are_inaccessible() {
    let (door, mut client) = Door::with_client();
    in_database(&door, 1).say("SET k v");
    for request in
        [vec![&b"GET"[..], b"\xffdb\xff\x01k"], vec![b"MSET", b"a", b"1", b"\xffdb\xff\x01k", b"2"]]
    {
        let refused = client.call(&request).line();
        assert!(refused.contains("SELECT one of those"), "{refused}");
    }
    assert_eq!(client.call(&[&b"SET"[..], b"a", b"\xffdb\xff\x01k"]), line("+OK"), "a value may be anything");
    let mut other = in_database(&door, 1);
    for request in
        [vec![&b"COPY"[..], b"k", b"\xffdb\xff\x02k", b"DB", b"0"], vec![b"MOVE", b"\xffdb\xff\x02k", b"0"]]
    {
        assert!(other.call(&request).line().contains("SELECT one of those"));
    }
    assert!(client.say("SWAPDB 0 1").line().contains("MOVE the keys"));
    let info = in_database(&door, 1).say("INFO keyspace").text().to_owned();
    assert!(info.contains("db0:keys=1,expires=0") && info.contains("db1:keys=1,expires=0"), "{info}");
    let listed = in_database(&door, 1).say("CLIENT INFO").text().to_owned();
    assert!(listed.contains(" db=1 "), "{listed}");
}
