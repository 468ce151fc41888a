//! Commands about strings and numbers.

use super::common::{ALL_SUCCEED, MULTI_SHARD, has_expiry_option, has_option, one_key};
use super::cost;
use crate::engine::Dependency;
use crate::ports::redis::command::category::STRING;
use crate::ports::redis::command::flag::{
    ALL_OR_NOTHING, DENYOOM, FAST, KEYS_HAVE_VALUES, MOVABLE_KEYS, NO_MULTI, READONLY, WRITE,
};
use crate::ports::redis::command::{Command, KeyUse, Keys, SourceUse, StrongUse};
use crate::ports::redis::commands::expiry_options::TimeUnit;
use crate::ports::redis::commands::generic::del;
use crate::ports::redis::commands::strings::set_options::Options;
use crate::ports::redis::commands::strings::{fence, get, incr, lcs, range, set, throttle};

const GROUP: &str = "string";

/// Returns the row of a command that adds to a counter.
const fn counter(name: &'static str, arity: i8) -> Command {
    one_key(name, arity, WRITE | DENYOOM | FAST, STRING).returns_content().keeps_expiry(|_| true)
}

pub(super) static COMMANDS: &[Command] = &[
    one_key("append", 3, WRITE | DENYOOM | FAST, STRING)
        .doc(
            GROUP,
            "2.0.0",
            "Amortised O(M) for M new bytes on this node. Replicas receive the whole value.",
            "Adds bytes to the end of a string and returns its size.",
        )
        .depends_on_value()
        .keeps_expiry(|_| true)
        .run(range::append),
    one_key("cl.throttle", -5, WRITE | DENYOOM | FAST, STRING)
        .doc(
            GROUP,
            "4.0.0",
            cost::CONSTANT,
            "Takes units from a rate limit, and reports what remains and when to retry.",
        )
        .returns_content()
        .depends_on_value()
        .strong_use(StrongUse::Refused)
        .event(|_, _| "set")
        .run(throttle::throttle),
    counter("decr", 2)
        .doc(GROUP, "1.0.0", cost::COUNTER, "Subtracts 1 from a counter.")
        .event(|_, _| "incrby")
        .run(incr::decr),
    counter("decrby", 3)
        .doc(GROUP, "1.0.0", cost::COUNTER, "Subtracts an integer from a counter.")
        .event(|_, _| "incrby")
        .run(incr::decrby),
    one_key("delex", -2, WRITE | FAST, STRING)
        .doc(GROUP, "8.4.0", cost::VALUE, "Deletes a key, optionally only if it has or lacks a given value.")
        .key_use(|args, _| KeyUse::written(args.len() > 2))
        .depends_on(|args| Dependency::Value.when(args.len() > 2))
        .run(del::delex),
    one_key("delifeq", 3, WRITE | FAST, STRING)
        .doc(GROUP, "9.0.0", cost::VALUE, "Deletes a key only if it has a given value.")
        .returns_content()
        .depends_on_value()
        .run(del::delifeq),
    one_key("get", 2, READONLY | FAST, STRING)
        .doc(GROUP, "1.0.0", cost::VALUE, "Returns the value of a key.")
        .source_use(SourceUse::Get)
        .run(get::get),
    one_key("getdel", 2, WRITE | FAST, STRING)
        .doc(GROUP, "6.2.0", cost::VALUE, "Reads a string and deletes its key.")
        .reads_before(|_, _| 1)
        .returns_content()
        .depends_on_value()
        .run(get::getdel),
    one_key("getex", -2, WRITE | FAST, STRING)
        .doc(GROUP, "6.2.0", cost::VALUE, "Reads a string and can change its expiry.")
        .depends_on(|args| {
            if has_option(args, 2, &["persist"]) {
                Dependency::Expiry
            } else {
                Dependency::Key.when(args.len() > 2)
            }
        })
        .reads_before(|_, _| 1)
        .returns_content()
        .event(|args, _| if has_option(args, 2, &["persist"]) { "persist" } else { "expire" })
        .run(get::getex),
    one_key("getrange", 4, READONLY, STRING)
        .doc(GROUP, "2.4.0", cost::SUBSTRING, "Reads a byte range of a string.")
        .run(range::getrange),
    one_key("getset", 3, WRITE | DENYOOM | FAST, STRING)
        .doc(GROUP, "1.0.0", cost::VALUE, "Writes a string and returns the one that it replaces.")
        .reads_before(|_, _| 1)
        .returns_content()
        .depends_on_value()
        .event(|_, _| "set")
        .run(get::getset),
    counter("incr", 2)
        .doc(GROUP, "1.0.0", cost::COUNTER, "Adds 1 to a counter. Concurrent additions are summed.")
        .event(|_, _| "incrby")
        .run(incr::incr),
    counter("incrby", 3)
        .doc(GROUP, "1.0.0", cost::COUNTER, "Adds an integer to a counter. Concurrent additions are summed.")
        .run(incr::incrby),
    counter("incrbyfloat", 3)
        .doc(GROUP, "2.6.0", cost::COUNTER, "Adds a float to a counter. Concurrent additions are summed.")
        .run(incr::incrbyfloat),
    Command::new("lcs", -3, READONLY, STRING)
        .doc(
            GROUP,
            "7.0.0",
            "O(A * B/64 + A + B) for strings of A and B bytes.",
            "Compares two strings and returns their longest shared subsequence.",
        )
        .keys(Keys::TWO)
        .run(lcs::lcs),
    Command::new("mget", -2, READONLY | FAST, STRING)
        .doc(GROUP, "1.0.0", cost::VALUES, "Reads several strings.")
        .keys(Keys::ALL)
        .tips(&[MULTI_SHARD])
        .source_use(SourceUse::GetMany)
        .run(get::mget),
    Command::new("mset", -3, WRITE | DENYOOM, STRING)
        .doc(GROUP, "1.0.1", cost::VALUES, "Writes several strings, atomically on this node.")
        .keys(Keys::PAIRS)
        .tips(&[MULTI_SHARD, ALL_SUCCEED])
        .exclusive()
        .blind_write(|_| true)
        .source_use(SourceUse::SetMany)
        .event(|_, _| "set")
        .run(set::mset),
    Command::new("msetex", -4, WRITE | DENYOOM | MOVABLE_KEYS | KEYS_HAVE_VALUES | ALL_OR_NOTHING, STRING)
        .doc(GROUP, "8.4.0", cost::VALUES, "Writes several strings with one expiry, or under a condition.")
        .extra_key_positions(|args| {
            set::counted_pairs(args).filter(|it| it.end <= args.len()).unwrap_or_default()
        })
        .tips(&[MULTI_SHARD, ALL_SUCCEED])
        .exclusive()
        .blind_write(|args| set::msetex_has(args, |it| !it.depends()))
        .depends_on(|args| Dependency::Value.when(set::msetex_has(args, Options::depends)))
        .keeps_expiry(|args| set::msetex_has(args, |it| it.keep_ttl))
        .sets_expiry(|args| set::msetex_has(args, Options::sets_expiry))
        .event(|_, _| "set")
        .run(set::msetex),
    Command::new("msetnx", -3, WRITE | DENYOOM | ALL_OR_NOTHING, STRING)
        .doc(GROUP, "1.0.1", cost::VALUES, "Writes several strings unless one of the keys exists.")
        .keys(Keys::PAIRS)
        .tips(&[MULTI_SHARD, "response_policy:agg_min"])
        .exclusive()
        .depends_on_value()
        .event(|_, _| "set")
        .run(set::msetnx),
    one_key("psetex", 4, WRITE | DENYOOM, STRING)
        .doc(GROUP, "2.6.0", cost::VALUE, "Writes a string that expires after a number of milliseconds.")
        .blind_write(|_| true)
        .source_use(SourceUse::SetForMilliseconds)
        .sets_expiry(|_| true)
        .event(|_, _| "set")
        .run(|session, args, reply| {
            set::set_with_ttl(session, args, reply, TimeUnit::MILLISECONDS, "psetex")
        }),
    one_key("rumour.fence", 3, READONLY | FAST | NO_MULTI, STRING)
        .doc(
            GROUP,
            "7.4.0",
            cost::VALUE,
            "Returns the fencing token of a strong key if it has the given value.",
        )
        .never_routed()
        .strong_use(StrongUse::ByHandler)
        .run(fence::fence),
    one_key("set", -3, WRITE | DENYOOM, STRING)
        .doc(GROUP, "1.0.0", cost::VALUE, "Writes a string, replacing a value of any type.")
        .blind_write(set::is_blind_set)
        .reads_before(|_, args| usize::from(args.from(3).any(|option| option.eq_ignore_ascii_case(b"get"))))
        .key_use(|args, _| KeyUse::written(has_option(args, 3, &["get", "ifeq", "ifne"])))
        .depends_on(|args| Dependency::Value.when(!set::is_blind_set(args)))
        .source_use(SourceUse::Set)
        .keeps_expiry(|args| has_option(args, 3, &["keepttl"]))
        .sets_expiry(has_expiry_option)
        .run(set::set),
    one_key("setex", 4, WRITE | DENYOOM, STRING)
        .doc(GROUP, "2.0.0", cost::VALUE, "Writes a string that expires after a number of seconds.")
        .blind_write(|_| true)
        .source_use(SourceUse::SetForSeconds)
        .sets_expiry(|_| true)
        .event(|_, _| "set")
        .run(|session, args, reply| set::set_with_ttl(session, args, reply, TimeUnit::SECONDS, "setex")),
    one_key("setnx", 3, WRITE | DENYOOM | FAST, STRING)
        .doc(GROUP, "1.0.0", cost::VALUE, "Writes a string unless the key exists.")
        .depends_on_value()
        .event(|_, _| "set")
        .run(set::setnx),
    one_key("setrange", 4, WRITE | DENYOOM, STRING)
        .doc(
            GROUP,
            "2.2.0",
            "Up to O(L) for a result of L bytes. Replicas receive the whole value.",
            "Overwrites bytes of a string from an offset and returns its size.",
        )
        .depends_on_value()
        .keeps_expiry(|_| true)
        .run(range::setrange),
    one_key("strlen", 2, READONLY | FAST, STRING)
        .doc(
            GROUP,
            "2.2.0",
            "O(1), or O(L) for a compressed value of L bytes.",
            "Returns the size of a string in bytes.",
        )
        .reads_metadata()
        .run(range::strlen),
    one_key("substr", 4, READONLY, STRING)
        .doc(GROUP, "1.0.0", cost::SUBSTRING, "Reads a byte range of a string exactly as GETRANGE does.")
        .run(range::getrange),
];
