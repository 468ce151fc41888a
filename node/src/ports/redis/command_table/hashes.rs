//! Commands about hashes.

use super::common::{UNORDERED, UNSTABLE, one_key};
use super::cost;
use crate::engine::Dependency;
use crate::ports::redis::command::Command;
use crate::ports::redis::command::category::HASH;
use crate::ports::redis::command::flag::{DENYOOM, FAST, READONLY, WRITE};
use crate::ports::redis::commands::expiry_options::TimeUnit;
use crate::ports::redis::commands::hashes::get::Parts;
use crate::ports::redis::commands::hashes::{expire, extended, get, incr, random, scan, set};
use crate::ports::redis::commands::short_requests::{picks_few, scans_few};
use crate::ports::redis::commands::strings::set_options::{Options, Verb};

/// Returns the row of a command that sets the expiry of fields.
const fn expiring(name: &'static str) -> Command {
    one_key(name, -6, WRITE | DENYOOM | FAST, HASH).depends_on(|_| Dependency::Fields).event(|_, _| "hexpire")
}

pub(super) static COMMANDS: &[Command] = &[
    one_key("hdel", -3, WRITE | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Deletes hash fields and returns how many existed.")
        .depends_on_elements()
        .run(set::hdel),
    one_key("hexists", 3, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENT, "Checks whether a hash has a field.")
        .reads_metadata()
        .run(get::hexists),
    expiring("hexpire")
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire after a number of seconds.")
        .run(|session, args, reply| expire::expire(session, args, reply, TimeUnit::SECONDS, "hexpire")),
    expiring("hexpireat")
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire at a Unix time in seconds.")
        .run(|session, args, reply| {
            expire::expire(session, args, reply, TimeUnit::UNIX_SECONDS, "hexpireat")
        }),
    one_key("hexpiretime", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns when hash fields expire, in Unix seconds.")
        .run(expire::hexpiretime),
    one_key("hget", 3, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENT, "Reads one hash field.")
        .run(get::hget),
    one_key("hgetall", 2, READONLY, HASH)
        .doc("hash", "2.0.0", cost::COLLECTION, "Reads every field of a hash with its value.")
        .tips(&[UNORDERED])
        .run(|session, args, reply| get::all(session, args, reply, Parts::Both)),
    one_key("hgetdel", -5, WRITE | FAST, HASH)
        .doc("hash", "8.0.0", cost::ELEMENTS, "Reads hash fields and deletes them.")
        .reads_before(|_, _| 1)
        .returns_content()
        .depends_on_value()
        .event(|_, _| "hdel")
        .run(extended::hgetdel),
    one_key("hgetex", -5, WRITE | FAST, HASH)
        .doc("hash", "8.0.0", cost::ELEMENTS, "Reads hash fields and can change their expiry.")
        .depends_on(|args| Dependency::Fields.when(!args.at(2).eq_ignore_ascii_case(b"fields")))
        .reads_before(|_, _| 1)
        .returns_content()
        .event(
            |args, _| {
                if extended::has_options(args, Verb::Get, |it| it.persist) { "hpersist" } else { "hexpire" }
            },
        )
        .run(extended::hgetex),
    one_key("hincrby", 4, WRITE | DENYOOM | FAST, HASH)
        .doc(
            "hash",
            "2.0.0",
            cost::ELEMENT,
            "Adds an integer to a hash field. Concurrent additions are summed.",
        )
        .returns_content()
        .run(incr::hincrby),
    one_key("hincrbyfloat", 4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.6.0", cost::ELEMENT, "Adds a float to a hash field. Concurrent additions are summed.")
        .returns_content()
        .run(incr::hincrbyfloat),
    one_key("hkeys", 2, READONLY, HASH)
        .doc("hash", "2.0.0", cost::COLLECTION, "Lists the field names of a hash.")
        .tips(&[UNORDERED])
        .run(|session, args, reply| get::all(session, args, reply, Parts::Names)),
    one_key("hlen", 2, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::CONSTANT, "Counts the fields of a hash.")
        .reads_metadata()
        .run(get::hlen),
    one_key("hmget", -3, READONLY | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Reads several hash fields.")
        .run(get::hmget),
    one_key("hmset", -4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Writes hash fields and replies OK.")
        .event(|_, _| "hset")
        .run(set::hmset),
    one_key("hpersist", -5, WRITE | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Stops hash fields from expiring.")
        .depends_on(|_| Dependency::Fields)
        .run(expire::hpersist),
    expiring("hpexpire")
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire after a number of milliseconds.")
        .run(|session, args, reply| expire::expire(session, args, reply, TimeUnit::MILLISECONDS, "hpexpire")),
    expiring("hpexpireat")
        .doc("hash", "7.4.0", cost::ELEMENTS, "Makes hash fields expire at a Unix time in milliseconds.")
        .run(|session, args, reply| {
            expire::expire(session, args, reply, TimeUnit::UNIX_MILLISECONDS, "hpexpireat")
        }),
    one_key("hpexpiretime", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns when hash fields expire, in Unix milliseconds.")
        .run(expire::hpexpiretime),
    one_key("hpttl", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns the milliseconds left until hash fields expire.")
        .tips(&[UNSTABLE])
        .run(expire::hpttl),
    one_key("hrandfield", -2, READONLY, HASH)
        .doc("hash", "6.2.0", cost::RANDOM, "Picks hash fields at random.")
        .tips(&[UNSTABLE])
        .short_if(picks_few)
        .run(random::hrandfield),
    one_key("hscan", -3, READONLY, HASH)
        .doc("hash", "2.8.0", cost::SCAN, "Lists the fields of a hash page by page.")
        .tips(&[UNSTABLE])
        .short_if(scans_few)
        .run(scan::hscan),
    one_key("hset", -4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENTS, "Writes hash fields and returns how many are new.")
        .run(set::hset),
    one_key("hsetex", -6, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "8.0.0", cost::ELEMENTS, "Writes hash fields with an expiry, or under a condition.")
        .depends_on(|args| {
            Dependency::Value.when(extended::has_options(args, Verb::SetFields, Options::depends))
        })
        .sets_expiry(|args| extended::has_options(args, Verb::SetFields, Options::sets_expiry))
        .event(|_, _| "hset")
        .run(extended::hsetex),
    one_key("hsetnx", 4, WRITE | DENYOOM | FAST, HASH)
        .doc("hash", "2.0.0", cost::ELEMENT, "Writes a hash field unless it exists.")
        .depends_on_value()
        .event(|_, _| "hset")
        .run(set::hsetnx),
    one_key("hstrlen", 3, READONLY | FAST, HASH)
        .doc("hash", "3.2.0", cost::ELEMENT, "Returns the size of a hash field's value in bytes.")
        .reads_metadata()
        .run(get::hstrlen),
    one_key("httl", -5, READONLY | FAST, HASH)
        .doc("hash", "7.4.0", cost::ELEMENTS, "Returns the seconds left until hash fields expire.")
        .tips(&[UNSTABLE])
        .run(expire::httl),
    one_key("hvals", 2, READONLY, HASH)
        .doc("hash", "2.0.0", cost::COLLECTION, "Lists the values of a hash.")
        .tips(&[UNORDERED])
        .run(|session, args, reply| get::all(session, args, reply, Parts::Values)),
];
