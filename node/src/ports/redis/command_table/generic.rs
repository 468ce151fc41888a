//! Commands for keys of any type.

use super::common::{
    ALL_SHARDS, MULTI_SHARD, SUM, UNORDERED, UNSTABLE, container, help, one_key, writes_later_keys,
};
use super::cost;
use crate::engine::Dependency;
use crate::ports::redis::command::category::{DANGEROUS, KEYSPACE, LIST, SET, SORTED_SET};
use crate::ports::redis::command::flag::{DENYOOM, FAST, MOVABLE_KEYS, MOVES_VALUE, READONLY, WRITE};
use crate::ports::redis::command::{Command, KeyUse, Keys, SourceUse, StrongUse, TargetDatabase};
use crate::ports::redis::commands::expiry_options::TimeUnit;
use crate::ports::redis::commands::generic::sort::options::{destination_position, pattern_option};
use crate::ports::redis::commands::generic::{
    copy, del, exists, expire, key_type, object, randomkey, rename, scan, sort,
};

const SORT: &str = "O(N log N + M * G) for N elements, M of them in the result, and G patterns.";

/// Returns the row of a command that sets the expiry of a key.
const fn expiring(name: &'static str) -> Command {
    one_key(name, -3, WRITE | FAST, KEYSPACE).depends_on(|_| Dependency::Key).event(|_, _| "expire")
}

/// Returns the row of a subcommand of `OBJECT`.
const fn inspecting(name: &'static str) -> Command {
    Command::new(name, 3, READONLY, KEYSPACE)
        .keys(Keys::SECOND)
        .tips(&[UNSTABLE])
        .reads_metadata()
        .strong_use(StrongUse::Refused)
}

pub(super) static COMMANDS: &[Command] = &[
    Command::new("copy", -3, WRITE | DENYOOM, KEYSPACE)
        .doc("generic", "6.2.0", cost::COPY, "Duplicates a key with its expiry and tags.")
        .keys(Keys::TWO)
        .stores_result()
        .key_use(writes_later_keys)
        .target_database(TargetDatabase::InOption)
        .event(|_, _| "copy_to")
        .run(copy::copy),
    Command::new("del", -2, WRITE, KEYSPACE)
        .doc("generic", "1.0.0", cost::DELETE, "Deletes keys and returns how many existed.")
        .keys(Keys::ALL)
        .tips(&[MULTI_SHARD, SUM])
        .deletes()
        .source_use(SourceUse::Delete)
        .run(del::del),
    Command::new("exists", -2, READONLY | FAST, KEYSPACE)
        .doc("generic", "1.0.0", cost::KEYS, "Counts the given keys that exist, repeats included.")
        .keys(Keys::ALL)
        .tips(&[MULTI_SHARD, SUM])
        .counts_keys()
        .run(exists::exists),
    expiring("expire")
        .doc("generic", "1.0.0", cost::CONSTANT, "Makes a key expire after a number of seconds.")
        .run(|session, args, reply| expire::set_expiry(session, args, reply, TimeUnit::SECONDS, "expire")),
    expiring("expireat")
        .doc("generic", "1.2.0", cost::CONSTANT, "Makes a key expire at a Unix time in seconds.")
        .run(|session, args, reply| {
            expire::set_expiry(session, args, reply, TimeUnit::UNIX_SECONDS, "expireat")
        }),
    one_key("expiretime", 2, READONLY | FAST, KEYSPACE)
        .doc("generic", "7.0.0", cost::CONSTANT, "Returns when a key expires, in Unix seconds.")
        .run(expire::expiretime),
    Command::new("keys", 2, READONLY, KEYSPACE | DANGEROUS)
        .doc("generic", "1.0.0", cost::NODE_KEYS, "Lists the cluster's keys that match a glob pattern.")
        .tips(&[ALL_SHARDS, UNORDERED])
        .run(scan::keys),
    Command::new("move", 3, WRITE | FAST | MOVES_VALUE, KEYSPACE)
        .doc("generic", "1.0.0", cost::COPY, "Transfers a key to another database, unless it exists there.")
        .keys(Keys::ONE)
        // The rewrite replaces the target database's index with the key's name in that database.
        .rewritten_keys(Keys::TWO)
        .exclusive()
        .returns_content()
        .depends_on_value()
        .target_database(TargetDatabase::InArgument)
        .event(|_, at| ["move_from", "move_to"][at.min(1)])
        .run(rename::move_key),
    container("object", "generic", "2.2.3", "Inspects how a key is stored and used.").containing(OBJECT),
    one_key("persist", 2, WRITE | FAST, KEYSPACE)
        .doc("generic", "2.2.0", cost::CONSTANT, "Stops a key from expiring.")
        .depends_on(|_| Dependency::Expiry)
        .run(expire::persist),
    expiring("pexpire")
        .doc("generic", "2.6.0", cost::CONSTANT, "Makes a key expire after a number of milliseconds.")
        .run(|session, args, reply| {
            expire::set_expiry(session, args, reply, TimeUnit::MILLISECONDS, "pexpire")
        }),
    expiring("pexpireat")
        .doc("generic", "2.6.0", cost::CONSTANT, "Makes a key expire at a Unix time in milliseconds.")
        .run(|session, args, reply| {
            expire::set_expiry(session, args, reply, TimeUnit::UNIX_MILLISECONDS, "pexpireat")
        }),
    one_key("pexpiretime", 2, READONLY | FAST, KEYSPACE)
        .doc("generic", "7.0.0", cost::CONSTANT, "Returns when a key expires, in Unix milliseconds.")
        .run(expire::pexpiretime),
    one_key("pttl", 2, READONLY | FAST, KEYSPACE)
        .doc("generic", "2.6.0", cost::CONSTANT, "Returns the milliseconds left until a key expires.")
        .tips(&[UNSTABLE])
        .run(expire::pttl),
    Command::new("randomkey", 1, READONLY, KEYSPACE)
        .doc(
            "generic",
            "1.0.0",
            "O(1), but up to O(N) if few of the node's N keys are in this database.",
            "Picks a key of the selected database at random.",
        )
        .tips(&[ALL_SHARDS, UNSTABLE])
        .run(randomkey::randomkey),
    Command::new("rename", 3, WRITE | MOVES_VALUE, KEYSPACE)
        .doc("generic", "1.0.0", cost::COPY, "Gives a key a new name, replacing any key of that name.")
        .keys(Keys::TWO)
        .exclusive()
        .key_use(|_, at| KeyUse::written(at == 0))
        .depends_on_value()
        .event(|_, at| ["rename_from", "rename_to"][at.min(1)])
        .run(rename::rename),
    Command::new("renamenx", 3, WRITE | FAST | MOVES_VALUE, KEYSPACE)
        .doc("generic", "1.0.0", cost::COPY, "Gives a key a new name, unless that name is taken.")
        .keys(Keys::TWO)
        .exclusive()
        .key_use(|_, at| KeyUse::written(at == 0))
        .depends_on_value()
        .event(|_, at| ["rename_from", "rename_to"][at.min(1)])
        .run(rename::renamenx),
    Command::new("scan", -2, READONLY, KEYSPACE)
        .doc(
            "generic",
            "2.8.0",
            "O(C) per call for COUNT C. The call that enters a large slot also sorts its key hashes.",
            "Lists the cluster's keys page by page.",
        )
        .tips(&[UNSTABLE, "request_policy:special"])
        .run(scan::scan),
    Command::new("sort", -2, WRITE | DENYOOM | MOVABLE_KEYS, SET | SORTED_SET | LIST | DANGEROUS)
        .doc(
            "generic",
            "1.0.0",
            SORT,
            "Orders a collection by its elements or by other keys, and can store the result.",
        )
        .keys(Keys::ONE)
        .extra_key_positions(destination_position)
        .pattern_option(pattern_option)
        .stores_result()
        .reads_before(|_, _| 1)
        .key_use(writes_later_keys)
        .event(|_, _| "sortstore")
        .run(sort::sort),
    Command::new("sort_ro", -2, READONLY | MOVABLE_KEYS, SET | SORTED_SET | LIST | DANGEROUS)
        .doc("generic", "7.0.0", SORT, "Orders a collection by its elements or by other keys.")
        .keys(Keys::ONE)
        .extra_key_positions(|_| 0..0)
        .pattern_option(pattern_option)
        .run(sort::sort_ro),
    Command::new("touch", -2, READONLY | FAST, KEYSPACE)
        .doc("generic", "3.2.1", cost::KEYS, "Marks keys as used and counts those that exist.")
        .keys(Keys::ALL)
        .tips(&[MULTI_SHARD, SUM])
        .counts_keys()
        .run(exists::exists),
    one_key("ttl", 2, READONLY | FAST, KEYSPACE)
        .doc("generic", "1.0.0", cost::CONSTANT, "Returns the seconds left until a key expires.")
        .tips(&[UNSTABLE])
        .run(expire::ttl),
    one_key("type", 2, READONLY | FAST, KEYSPACE)
        .doc("generic", "1.0.0", cost::CONSTANT, "Returns which data type a key holds.")
        .reads_metadata()
        .run(key_type::kind),
    Command::new("unlink", -2, WRITE | FAST, KEYSPACE)
        .doc("generic", "4.0.0", cost::DELETE, "Deletes keys exactly as DEL does.")
        .keys(Keys::ALL)
        .tips(&[MULTI_SHARD, SUM])
        .deletes()
        .source_use(SourceUse::Delete)
        .run(del::del),
];

const OBJECT: &[Command] = &[
    inspecting("object|encoding")
        .doc(
            "generic",
            "2.2.3",
            "O(1): at most a few hundred elements are inspected.",
            "Names the encoding that Redis would use for the value.",
        )
        .run(object::encoding),
    inspecting("object|freq")
        .doc("generic", "2.2.3", cost::CONSTANT, "Returns a key's use count under allkeys-lfu.")
        .run(object::freq),
    help("object|help", KEYSPACE),
    inspecting("object|idletime")
        .doc("generic", "2.2.3", cost::CONSTANT, "Returns the seconds since this node last used a key.")
        .run(object::idletime),
    inspecting("object|refcount")
        .doc("generic", "2.2.3", cost::CONSTANT, "Returns 1 for any key that exists.")
        .run(object::refcount),
];
