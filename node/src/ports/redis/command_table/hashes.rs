//! Commands about hashes.

use super::common::{UNORDERED, UNSTABLE, has_expiry_condition};
use super::cost;
use crate::ports::redis::command::category::HASH;
use crate::ports::redis::command::flag::{DENYOOM, FAST, READONLY, WRITE};
use crate::ports::redis::command::{Command, Keys};
use crate::ports::redis::commands::hashes::{expire, extended, get, incr, random, scan, set};
use crate::ports::redis::commands::short_requests::{picks_few, scans_few};
use crate::ports::redis::commands::strings::set_options::{Options, Verb};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("hdel", -3, WRITE | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Deletes hash fields and returns how many existed.")
        .keys(Keys::ONE)
        .run(set::hdel),
    Command::new("hexists", 3, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENT, "Checks whether a hash has a field.")
        .keys(Keys::ONE)
        .reads_metadata()
        .run(get::hexists),
    Command::new("hexpire", -6, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire after a number of seconds.")
        .keys(Keys::ONE)
        .asks_owners()
        .decides_if(has_expiry_condition)
        .run(expire::hexpire),
    Command::new("hexpireat", -6, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire at a Unix time in seconds.")
        .keys(Keys::ONE)
        .asks_owners()
        .decides_if(has_expiry_condition)
        .event(|_, _| "hexpire")
        .run(expire::hexpireat),
    Command::new("hexpiretime", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns when hash fields expire, in Unix seconds.")
        .keys(Keys::ONE)
        .run(expire::hexpiretime),
    Command::new("hget", 3, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENT, "Reads one hash field.")
        .keys(Keys::ONE)
        .run(get::hget),
    Command::new("hgetall", 2, READONLY, HASH)
        .doc("hash", "2.0.0", cost::COLLECTION, "Reads every field of a hash with its value.")
        .keys(Keys::ONE)
        .tips(&[UNORDERED])
        .run(get::hgetall),
    Command::new("hgetdel", -5, WRITE | FAST, HASH)
        .doc("hash", "8.0.0", cost::ELEMENTS, "Reads hash fields and deletes them.")
        .keys(Keys::ONE)
        .asks_owners()
        .reads_before(|_, _| 1)
        .returns_content()
        .decides()
        .event(|_, _| "hdel")
        .run(extended::hgetdel),
    Command::new("hgetex", -5, WRITE | FAST, HASH)
        .doc("hash", "8.0.0", cost::ELEMENTS, "Reads hash fields and can change their expiry.")
        .keys(Keys::ONE)
        .asks_owners_if(|args| !args.at(2).eq_ignore_ascii_case(b"fields"))
        .reads_before(|_, _| 1)
        .returns_content()
        .event(
            |args, _| {
                if extended::has_options(args, Verb::Get, |it| it.persist) { "hpersist" } else { "hexpire" }
            },
        )
        .run(extended::hgetex),
    Command::new("hincrby", 4, WRITE | DENYOOM | FAST, HASH)
        .doc(
            "hash",
            "2.0.0",
            cost::ELEMENT,
            "Adds an integer to a hash field. Concurrent additions are summed.",
        )
        .keys(Keys::ONE)
        .returns_content()
        .decides()
        .run(incr::hincrby),
    Command::new("hincrbyfloat", 4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.6.0", cost::ELEMENT, "Adds a float to a hash field. Concurrent additions are summed.")
        .keys(Keys::ONE)
        .returns_content()
        .decides()
        .run(incr::hincrbyfloat),
    Command::new("hkeys", 2, READONLY, HASH)
        .doc("hash", "2.0.0", cost::COLLECTION, "Lists the field names of a hash.")
        .keys(Keys::ONE)
        .tips(&[UNORDERED])
        .run(get::hkeys),
    Command::new("hlen", 2, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::CONSTANT, "Counts the fields of a hash.")
        .keys(Keys::ONE)
        .reads_metadata()
        .run(get::hlen),
    Command::new("hmget", -3, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Reads several hash fields.")
        .keys(Keys::ONE)
        .run(get::hmget),
    Command::new("hmset", -4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Writes hash fields and replies OK.")
        .keys(Keys::ONE)
        .event(|_, _| "hset")
        .run(set::hmset),
    Command::new("hpersist", -5, WRITE | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Stops hash fields from expiring.")
        .keys(Keys::ONE)
        .asks_owners()
        .run(expire::hpersist),
    Command::new("hpexpire", -6, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire after a number of milliseconds.")
        .keys(Keys::ONE)
        .asks_owners()
        .decides_if(has_expiry_condition)
        .event(|_, _| "hexpire")
        .run(expire::hpexpire),
    Command::new("hpexpireat", -6, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire at a Unix time in milliseconds.")
        .keys(Keys::ONE)
        .asks_owners()
        .decides_if(has_expiry_condition)
        .event(|_, _| "hexpire")
        .run(expire::hpexpireat),
    Command::new("hpexpiretime", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns when hash fields expire, in Unix milliseconds.")
        .keys(Keys::ONE)
        .run(expire::hpexpiretime),
    Command::new("hpttl", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns the milliseconds left until hash fields expire.")
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .run(expire::hpttl),
    Command::new("hrandfield", -2, READONLY, HASH)
        .doc("hash", "6.2.0", cost::RANDOM, "Picks hash fields at random.")
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .short_if(picks_few)
        .run(random::hrandfield),
    Command::new("hscan", -3, READONLY, HASH)
        .doc("hash", "2.8.0", cost::SCAN, "Lists the fields of a hash page by page.")
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .short_if(scans_few)
        .run(scan::hscan),
    Command::new("hset", -4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Writes hash fields and returns how many are new.")
        .keys(Keys::ONE)
        .run(set::hset),
    Command::new("hsetex", -6, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "8.0.0", cost::ELEMENTS, "Writes hash fields with an expiry, or under a condition.")
        .keys(Keys::ONE)
        .decides_if(|args| extended::has_options(args, Verb::SetFields, Options::depends))
        .sets_expiry(|args| extended::has_options(args, Verb::SetFields, Options::sets_expiry))
        .event(|_, _| "hset")
        .run(extended::hsetex),
    Command::new("hsetnx", 4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENT, "Writes a hash field unless it exists.")
        .keys(Keys::ONE)
        .decides()
        .event(|_, _| "hset")
        .run(set::hsetnx),
    Command::new("hstrlen", 3, READONLY | FAST, HASH)
        .doc("hash", "3.2.0", cost::ELEMENT, "Returns the size of a hash field's value in bytes.")
        .keys(Keys::ONE)
        .reads_metadata()
        .run(get::hstrlen),
    Command::new("httl", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns the seconds left until hash fields expire.")
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .run(expire::httl),
    Command::new("hvals", 2, READONLY, HASH)
        .doc("hash", "2.0.0", cost::COLLECTION, "Lists the values of a hash.")
        .keys(Keys::ONE)
        .tips(&[UNORDERED])
        .run(get::hvals),
];
