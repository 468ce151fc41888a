//! Commands about streams.

use super::common::{UNSTABLE, container, help, one_key};
use super::cost;
use crate::ports::redis::command::category::STREAM;
use crate::ports::redis::command::flag::{BLOCKING, DENYOOM, FAST, MOVABLE_KEYS, READONLY, WRITE};
use crate::ports::redis::command::{Command, KeyUse, Keys};
use crate::ports::redis::commands::streams::groups::{self, claim, manage, pending};
use crate::ports::redis::commands::streams::range::Order;
use crate::ports::redis::commands::streams::{add, info, range, read, remove, set_id};
use crate::replica::waiters::Interest;

const GROUP: &str = "stream";
const RANGE: &str = "O(log N + M) for M of N entries.";
const TRIM: &str = "O(M) for M entries removed, and at least O(1).";

const PENDING: &str = "O(M log N) for M of N pending entries.";
const LOOKUP: &str = "O(log N) for N pending entries.";

/// Returns the row of a command that changes a group, and has no keyspace event.
const fn of_group(name: &'static str, arity: i8, flags: u32) -> Command {
    Command::new(name, arity, WRITE | flags, STREAM).depends_on_value().event(|_, _| "")
}

pub(super) static COMMANDS: &[Command] = &[
    of_group("xack", -4, FAST)
        .doc(GROUP, "5.0.0", PENDING, "Marks delivered entries as done, so that they are no longer pending.")
        .keys(Keys::ONE)
        .spares_consumers(|_| true)
        .run(pending::xack),
    one_key("xadd", -5, WRITE | DENYOOM | FAST, STREAM)
        .doc(GROUP, "5.0.0", TRIM, "Adds an entry to a stream, and optionally removes the oldest entries.")
        .tips(&[UNSTABLE])
        .depends_on_value()
        .spares_consumers(add::only_appends)
        .run(add::xadd),
    of_group("xautoclaim", -6, FAST)
        .doc(
            GROUP,
            "6.2.0",
            PENDING,
            "Gives a consumer the next pending entries that have been idle for a time.",
        )
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .run(claim::xautoclaim),
    of_group("xclaim", -6, FAST)
        .doc(
            GROUP,
            "5.0.0",
            PENDING,
            "Gives a consumer the named pending entries, if they have been idle for a time.",
        )
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .run(claim::xclaim),
    one_key("xdel", -3, WRITE | FAST, STREAM)
        .doc(GROUP, "5.0.0", cost::ELEMENTS, "Deletes the entries that have the given IDs.")
        .depends_on_value()
        .run(remove::xdel),
    container("xgroup", GROUP, "5.0.0", "Manages the consumer groups of a stream.")
        .depends_on_value()
        .containing(XGROUP),
    container("xinfo", GROUP, "5.0.0", "Inspects a stream.").containing(XINFO),
    one_key("xlen", 2, READONLY | FAST, STREAM)
        .doc(GROUP, "5.0.0", cost::CONSTANT, "Counts the entries of a stream.")
        .reads_metadata()
        .run(range::xlen),
    one_key("xpending", -3, READONLY, STREAM)
        .doc(GROUP, "5.0.0", PENDING, "Summarises or lists the entries that a group has not acknowledged.")
        .tips(&[UNSTABLE])
        .reads_all(false)
        .run(pending::xpending),
    one_key("xrange", -4, READONLY, STREAM)
        .doc(GROUP, "5.0.0", RANGE, "Lists the entries between two IDs, oldest first.")
        .run(|session, args, reply| range::range(session, args, reply, Order::Ascending)),
    Command::new("xread", -4, READONLY | BLOCKING | MOVABLE_KEYS, STREAM)
        .doc(
            GROUP,
            "5.0.0",
            "O(K log N + M) for M entries returned from K streams of N entries.",
            "Lists the entries that follow an ID in each stream, and optionally waits for one.",
        )
        .extra_key_positions(read::key_positions)
        .blocks(read::block_timeout, read::resolve_last_ids)
        .waits_to(|_| Some(Interest::Read))
        .run(read::xread),
    of_group("xreadgroup", -7, BLOCKING | MOVABLE_KEYS)
        .doc(
            GROUP,
            "5.0.0",
            PENDING,
            "Delivers new or pending entries to a consumer, and optionally waits for one.",
        )
        .extra_key_positions(read::key_positions)
        .key_use(|_, _| KeyUse::Read)
        .blocks_for_group(groups::read::block_timeout, groups::read::reader)
        .waits_to(groups::read::interest)
        .run(groups::read::xreadgroup),
    one_key("xrevrange", -4, READONLY, STREAM)
        .doc(GROUP, "5.0.0", RANGE, "Lists the entries between two IDs, newest first.")
        .run(|session, args, reply| range::range(session, args, reply, Order::Descending)),
    one_key("xsetid", -3, WRITE | DENYOOM | FAST, STREAM)
        .doc(GROUP, "5.0.0", cost::CONSTANT, "Sets the ID that the next entry of a stream must exceed.")
        .depends_on_value()
        .run(set_id::xsetid),
    one_key("xtrim", -4, WRITE, STREAM)
        .doc(GROUP, "5.0.0", TRIM, "Removes the oldest entries, down to a length or up to an ID.")
        .tips(&[UNSTABLE])
        .depends_on_value()
        .reads_all(false)
        .run(remove::xtrim),
];

const XGROUP: &[Command] = &[
    of_group("xgroup|create", -5, DENYOOM)
        .doc(GROUP, "5.0.0", LOOKUP, "Adds a group that reads the entries after an ID.")
        .keys(Keys::SECOND)
        .reads_all(false)
        .event(|_, _| "xgroup-create")
        .run(manage::create),
    of_group("xgroup|createconsumer", 5, DENYOOM)
        .doc(GROUP, "6.2.0", LOOKUP, "Adds a consumer to a group.")
        .keys(Keys::SECOND)
        .reads_all(false)
        .event(|_, _| "xgroup-createconsumer")
        .run(manage::create_consumer),
    of_group("xgroup|delconsumer", 5, 0)
        .doc(GROUP, "5.0.0", PENDING, "Removes a consumer with its pending entries.")
        .keys(Keys::SECOND)
        .event(|_, _| "xgroup-delconsumer")
        .run(manage::delete_consumer),
    of_group("xgroup|destroy", 4, 0)
        .doc(GROUP, "5.0.0", PENDING, "Removes a group with its consumers and pending entries.")
        .keys(Keys::SECOND)
        .event(|_, _| "xgroup-destroy")
        .run(manage::destroy),
    help("xgroup|help", STREAM),
    of_group("xgroup|setid", -5, 0)
        .doc(GROUP, "5.0.0", LOOKUP, "Sets the ID after which entries are new to a group.")
        .keys(Keys::SECOND)
        .reads_all(false)
        .event(|_, _| "xgroup-setid")
        .run(manage::set_id),
];

const XINFO: &[Command] = &[
    Command::new("xinfo|consumers", 4, READONLY, STREAM)
        .doc(GROUP, "5.0.0", "O(M) for M consumers.", "Describes the consumers of a group.")
        .keys(Keys::SECOND)
        .tips(&[UNSTABLE])
        .reads_all(false)
        .run(groups::info::consumers),
    Command::new("xinfo|groups", 3, READONLY, STREAM)
        .doc(GROUP, "5.0.0", "O(M) for M groups.", "Describes the consumer groups of a stream.")
        .keys(Keys::SECOND)
        .reads_all(false)
        .run(groups::info::groups),
    help("xinfo|help", STREAM),
    Command::new("xinfo|stream", -3, READONLY, STREAM)
        .doc(GROUP, "5.0.0", "O(M) for M entries listed.", "Describes a stream's length, IDs and entries.")
        .keys(Keys::SECOND)
        .run(info::stream),
];
