//! Commands about strings and numbers.

use super::common::{ALL_SUCCEED, MULTI_SHARD, has_expiry_option, has_option};
use super::cost;
use crate::engine::Condition;
use crate::ports::redis::command::category::STRING;
use crate::ports::redis::command::flag::{
    DENYOOM, FAST, KEYS_HAVE_VALUES, MOVABLE_KEYS, NO_MULTI, READONLY, WRITE,
};
use crate::ports::redis::command::{Command, KeyUse, Keys, SourceUse, StrongUse};
use crate::ports::redis::commands::generic::del;
use crate::ports::redis::commands::strings::set_options::Options;
use crate::ports::redis::commands::strings::{fence, get, incr, lcs, range, set, throttle};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("append", 3, WRITE | DENYOOM | FAST, STRING)
        .doc(
            "string",
            "2.0.0",
            "Amortised O(M) for M new bytes on this node. Replicas receive the whole value.",
            "Adds bytes to the end of a string and returns its size.",
        )
        .keys(Keys::ONE)
        .decides()
        .keeps_expiry(|_| true)
        .run(range::append),
    Command::new("cl.throttle", -5, WRITE | DENYOOM | FAST, STRING)
        .doc(
            "string",
            "4.0.0",
            cost::CONSTANT,
            "Takes units from a rate limit, and reports what remains and when to retry.",
        )
        .keys(Keys::ONE)
        .returns_content()
        .always_routed()
        .strong_use(StrongUse::Refused)
        .event(|_, _| "set")
        .run(throttle::throttle),
    Command::new("decr", 2, WRITE | DENYOOM | FAST, STRING)
        .doc("string", "1.0.0", cost::COUNTER, "Subtracts 1 from a counter.")
        .keys(Keys::ONE)
        .returns_content()
        .decides()
        .keeps_expiry(|_| true)
        .event(|_, _| "incrby")
        .run(incr::decr),
    Command::new("decrby", 3, WRITE | DENYOOM | FAST, STRING)
        .doc("string", "1.0.0", cost::COUNTER, "Subtracts an integer from a counter.")
        .keys(Keys::ONE)
        .returns_content()
        .decides()
        .keeps_expiry(|_| true)
        .event(|_, _| "incrby")
        .run(incr::decrby),
    Command::new("delex", -2, WRITE | FAST, STRING)
        .doc(
            "string",
            "8.4.0",
            cost::VALUE,
            "Deletes a key, optionally only if it has or lacks a given value.",
        )
        .keys(Keys::ONE)
        .asks_owners_if(|args| args.len() > 2)
        .key_use(|args, _| KeyUse::written(args.len() > 2))
        .decides_if(|args| args.len() > 2)
        .run(del::delex),
    Command::new("delifeq", 3, WRITE | FAST, STRING)
        .doc("string", "9.0.0", cost::VALUE, "Deletes a key only if it has a given value.")
        .keys(Keys::ONE)
        .asks_owners()
        .returns_content()
        .decides()
        .run(del::delifeq),
    Command::new("get", 2, READONLY | FAST, STRING)
        .doc("string", "1.0.0", cost::VALUE, "Returns the value of a key.")
        .keys(Keys::ONE)
        .source_use(SourceUse::Get)
        .run(get::get),
    Command::new("getdel", 2, WRITE | FAST, STRING)
        .doc("string", "6.2.0", cost::VALUE, "Reads a string and deletes its key.")
        .keys(Keys::ONE)
        .asks_owners()
        .reads_before(|_, _| 1)
        .returns_content()
        .decides()
        .run(get::getdel),
    Command::new("getex", -2, WRITE | FAST, STRING)
        .doc("string", "6.2.0", cost::VALUE, "Reads a string and can change its expiry.")
        .keys(Keys::ONE)
        .asks_owners_if(|args| args.len() > 2)
        .reads_before(|_, _| 1)
        .returns_content()
        .event(|args, _| if has_option(args, 2, &["persist"]) { "persist" } else { "expire" })
        .run(get::getex),
    Command::new("getrange", 4, READONLY, STRING)
        .doc("string", "2.4.0", cost::SUBSTRING, "Reads a byte range of a string.")
        .keys(Keys::ONE)
        .run(range::getrange),
    Command::new("getset", 3, WRITE | DENYOOM | FAST, STRING)
        .doc("string", "1.0.0", cost::VALUE, "Writes a string and returns the one that it replaces.")
        .keys(Keys::ONE)
        .reads_before(|_, _| 1)
        .returns_content()
        .decides()
        .event(|_, _| "set")
        .run(get::getset),
    Command::new("incr", 2, WRITE | DENYOOM | FAST, STRING)
        .doc("string", "1.0.0", cost::COUNTER, "Adds 1 to a counter. Concurrent additions are summed.")
        .keys(Keys::ONE)
        .returns_content()
        .decides()
        .keeps_expiry(|_| true)
        .event(|_, _| "incrby")
        .run(incr::incr),
    Command::new("incrby", 3, WRITE | DENYOOM | FAST, STRING)
        .doc(
            "string",
            "1.0.0",
            cost::COUNTER,
            "Adds an integer to a counter. Concurrent additions are summed.",
        )
        .keys(Keys::ONE)
        .returns_content()
        .decides()
        .keeps_expiry(|_| true)
        .run(incr::incrby),
    Command::new("incrbyfloat", 3, WRITE | DENYOOM | FAST, STRING)
        .doc("string", "2.6.0", cost::COUNTER, "Adds a float to a counter. Concurrent additions are summed.")
        .keys(Keys::ONE)
        .returns_content()
        .decides()
        .keeps_expiry(|_| true)
        .run(incr::incrbyfloat),
    Command::new("lcs", -3, READONLY, STRING)
        .doc(
            "string",
            "7.0.0",
            "O(A * B/64 + A + B) for strings of A and B bytes.",
            "Compares two strings and returns their longest shared subsequence.",
        )
        .keys(Keys::TWO)
        .run(lcs::lcs),
    Command::new("mget", -2, READONLY | FAST, STRING)
        .doc("string", "1.0.0", cost::VALUES, "Reads several strings.")
        .keys(Keys::ALL)
        .tips(&[MULTI_SHARD])
        .source_use(SourceUse::GetMany)
        .run(get::mget),
    Command::new("mset", -3, WRITE | DENYOOM, STRING)
        .doc("string", "1.0.1", cost::VALUES, "Writes several strings, atomically on this node.")
        .keys(Keys::PAIRS)
        .tips(&[MULTI_SHARD, ALL_SUCCEED])
        .exclusive()
        .blind_write(|_| true)
        .source_use(SourceUse::SetMany)
        .event(|_, _| "set")
        .run(set::mset),
    Command::new("msetex", -4, WRITE | DENYOOM | MOVABLE_KEYS | KEYS_HAVE_VALUES, STRING)
        .doc("string", "8.4.0", cost::VALUES, "Writes several strings with one expiry, or under a condition.")
        .extra_key_positions(|args| {
            set::counted_pairs(args).filter(|it| it.end <= args.len()).unwrap_or_default()
        })
        .tips(&[MULTI_SHARD, ALL_SUCCEED])
        .exclusive()
        .blind_write(|args| set::msetex_has(args, |it| !it.depends()))
        .if_absent(|args| set::msetex_has(args, |it| it.condition == Condition::IfAbsent))
        .decides_if(|args| set::msetex_has(args, Options::depends))
        .keeps_expiry(|args| set::msetex_has(args, |it| it.keep_ttl))
        .sets_expiry(|args| set::msetex_has(args, Options::sets_expiry))
        .event(|_, _| "set")
        .run(set::msetex),
    Command::new("msetnx", -3, WRITE | DENYOOM, STRING)
        .doc("string", "1.0.1", cost::VALUES, "Writes several strings unless one of the keys exists.")
        .keys(Keys::PAIRS)
        .tips(&[MULTI_SHARD, "response_policy:agg_min"])
        .if_absent(|_| true)
        .exclusive()
        .decides()
        .event(|_, _| "set")
        .run(set::msetnx),
    Command::new("psetex", 4, WRITE | DENYOOM, STRING)
        .doc("string", "2.6.0", cost::VALUE, "Writes a string that expires after a number of milliseconds.")
        .keys(Keys::ONE)
        .blind_write(|_| true)
        .source_use(SourceUse::SetForMilliseconds)
        .sets_expiry(|_| true)
        .event(|_, _| "set")
        .run(set::psetex),
    Command::new("rumour.fence", 3, READONLY | FAST | NO_MULTI, STRING)
        .doc(
            "string",
            "7.4.0",
            cost::VALUE,
            "Returns the fencing token of a strong key if it has the given value.",
        )
        .keys(Keys::ONE)
        .never_routed()
        .strong_use(StrongUse::ByHandler)
        .run(fence::fence),
    Command::new("set", -3, WRITE | DENYOOM, STRING)
        .doc("string", "1.0.0", cost::VALUE, "Writes a string, replacing a value of any type.")
        .keys(Keys::ONE)
        .blind_write(set::is_blind_set)
        .if_absent(set::sets_if_absent)
        .reads_before(|_, args| usize::from(args.from(3).any(|option| option.eq_ignore_ascii_case(b"get"))))
        .key_use(|args, _| KeyUse::written(has_option(args, 3, &["get", "ifeq", "ifne"])))
        .decides_if(|args| !set::is_blind_set(args))
        .source_use(SourceUse::Set)
        .keeps_expiry(|args| has_option(args, 3, &["keepttl"]))
        .sets_expiry(has_expiry_option)
        .run(set::set),
    Command::new("setex", 4, WRITE | DENYOOM, STRING)
        .doc("string", "2.0.0", cost::VALUE, "Writes a string that expires after a number of seconds.")
        .keys(Keys::ONE)
        .blind_write(|_| true)
        .source_use(SourceUse::SetForSeconds)
        .sets_expiry(|_| true)
        .event(|_, _| "set")
        .run(set::setex),
    Command::new("setnx", 3, WRITE | DENYOOM | FAST, STRING)
        .doc("string", "1.0.0", cost::VALUE, "Writes a string unless the key exists.")
        .keys(Keys::ONE)
        .if_absent(|_| true)
        .decides()
        .event(|_, _| "set")
        .run(set::setnx),
    Command::new("setrange", 4, WRITE | DENYOOM, STRING)
        .doc(
            "string",
            "2.2.0",
            "Up to O(L) for a result of L bytes. Replicas receive the whole value.",
            "Overwrites bytes of a string from an offset and returns its size.",
        )
        .keys(Keys::ONE)
        .decides()
        .keeps_expiry(|_| true)
        .run(range::setrange),
    Command::new("strlen", 2, READONLY | FAST, STRING)
        .doc(
            "string",
            "2.2.0",
            "O(1), or O(L) for a compressed value of L bytes.",
            "Returns the size of a string in bytes.",
        )
        .keys(Keys::ONE)
        .reads_metadata()
        .run(range::strlen),
    Command::new("substr", 4, READONLY, STRING)
        .doc("string", "1.0.0", cost::SUBSTRING, "Reads a byte range of a string exactly as GETRANGE does.")
        .keys(Keys::ONE)
        .run(range::getrange),
];
