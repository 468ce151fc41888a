//! Commands about geospatial indexes.

use super::common::{adds_conditionally, one_key, writes_later_keys};
use super::cost;
use crate::engine::Dependency;
use crate::ports::redis::command::category::GEO;
use crate::ports::redis::command::flag::{DENYOOM, MOVABLE_KEYS, READONLY, WRITE};
use crate::ports::redis::command::{Command, Keys};
use crate::ports::redis::commands::geo::query::{Form, destination_position};
use crate::ports::redis::commands::geo::{members, search};

const GROUP: &str = "geo";
const SEARCH: &str = "O(log N + C + M log M) for M matches among C members near the area, out of N.";

pub(super) static COMMANDS: &[Command] = &[
    one_key("geoadd", -5, WRITE | DENYOOM, GEO)
        .doc(GROUP, "3.2.0", cost::ELEMENTS, "Sets the positions of members and returns how many are new.")
        .depends_on(|args| Dependency::Value.when(adds_conditionally(args)))
        .reads_all(false)
        .event(|_, _| "zadd")
        .run(members::geoadd),
    one_key("geodist", -4, READONLY, GEO)
        .doc(GROUP, "3.2.0", cost::ELEMENT, "Measures how far apart two members are.")
        .reads_all(false)
        .run(members::geodist),
    one_key("geohash", -2, READONLY, GEO)
        .doc(GROUP, "3.2.0", cost::ELEMENTS, "Reads the positions of members as geohash text.")
        .reads_all(false)
        .run(members::geohash),
    one_key("geopos", -2, READONLY, GEO)
        .doc(GROUP, "3.2.0", cost::ELEMENTS, "Reads the positions of members in degrees.")
        .reads_all(false)
        .run(members::geopos),
    Command::new("georadius", -6, WRITE | DENYOOM | MOVABLE_KEYS, GEO)
        .doc(GROUP, "3.2.0", SEARCH, "Lists or stores the members in a circle around a point.")
        .keys(Keys::ONE)
        .extra_key_positions(|args| destination_position(args, 6))
        .stores_result()
        .depends_on(|args| Dependency::Value.when(!destination_position(args, 6).is_empty()))
        .reads_before(|_, _| 1)
        .key_use(writes_later_keys)
        .event(|_, _| "georadiusstore")
        .run(|session, args, reply| search::search(session, args, reply, Form::RADIUS)),
    one_key("georadius_ro", -6, READONLY, GEO)
        .doc(GROUP, "3.2.10", SEARCH, "Lists the members in a circle around a point.")
        .run(|session, args, reply| search::search(session, args, reply, Form::RADIUS_RO)),
    Command::new("georadiusbymember", -5, WRITE | DENYOOM | MOVABLE_KEYS, GEO)
        .doc(GROUP, "3.2.0", SEARCH, "Lists or stores the members in a circle around a member.")
        .keys(Keys::ONE)
        .extra_key_positions(|args| destination_position(args, 5))
        .stores_result()
        .depends_on(|args| Dependency::Value.when(!destination_position(args, 5).is_empty()))
        .reads_before(|_, _| 1)
        .key_use(writes_later_keys)
        .event(|_, _| "georadiusstore")
        .run(|session, args, reply| search::search(session, args, reply, Form::BY_MEMBER)),
    one_key("georadiusbymember_ro", -5, READONLY, GEO)
        .doc(GROUP, "3.2.10", SEARCH, "Lists the members in a circle around a member.")
        .run(|session, args, reply| search::search(session, args, reply, Form::BY_MEMBER_RO)),
    one_key("geosearch", -7, READONLY, GEO)
        .doc(GROUP, "6.2.0", SEARCH, "Lists the members in a circle or a box around a point or a member.")
        .run(|session, args, reply| search::search(session, args, reply, Form::Search)),
    Command::new("geosearchstore", -8, WRITE | DENYOOM, GEO)
        .doc(GROUP, "6.2.0", SEARCH, "Writes the result of GEOSEARCH to a key.")
        .keys(Keys::TWO)
        .stores_result()
        .run(|session, args, reply| search::search(session, args, reply, Form::SearchStore)),
];
