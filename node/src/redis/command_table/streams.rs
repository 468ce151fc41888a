//! Commands about streams.

use super::common::{UNSTABLE, help};
use super::cost;
use crate::caching::waiters::Interest;
use crate::redis::command::category::STREAM;
use crate::redis::command::flag::{BLOCKING, DENYOOM, FAST, MOVABLE_KEYS, READONLY, WRITE};
use crate::redis::command::{Command, Keys};
use crate::redis::commands::streams::{add, info, range, read, remove, set_id};

const GROUP: &str = "stream";
const RANGE: &str = "O(log N + M) for M of N entries.";
const TRIM: &str = "O(M) for M entries removed, and at least O(1).";

pub(super) static COMMANDS: &[Command] = &[
    Command::new("xadd", -5, WRITE | DENYOOM | FAST, STREAM)
        .doc(GROUP, "5.0.0", TRIM, "Adds an entry to a stream, and optionally removes the oldest entries.")
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .always_routed()
        .run(add::xadd),
    Command::new("xdel", -3, WRITE | FAST, STREAM)
        .doc(GROUP, "5.0.0", cost::ELEMENTS, "Deletes the entries that have the given IDs.")
        .keys(Keys::ONE)
        .always_routed()
        .run(remove::xdel),
    Command::new("xinfo", -2, 0, 0)
        .doc(GROUP, "5.0.0", cost::BY_SUBCOMMAND, "Inspects a stream.")
        .containing(XINFO),
    Command::new("xlen", 2, READONLY | FAST, STREAM)
        .doc(GROUP, "5.0.0", cost::CONSTANT, "Counts the entries of a stream.")
        .keys(Keys::ONE)
        .reads_metadata()
        .run(range::xlen),
    Command::new("xrange", -4, READONLY, STREAM)
        .doc(GROUP, "5.0.0", RANGE, "Lists the entries between two IDs, oldest first.")
        .keys(Keys::ONE)
        .run(range::xrange),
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
    Command::new("xrevrange", -4, READONLY, STREAM)
        .doc(GROUP, "5.0.0", RANGE, "Lists the entries between two IDs, newest first.")
        .keys(Keys::ONE)
        .run(range::xrevrange),
    Command::new("xsetid", -3, WRITE | DENYOOM | FAST, STREAM)
        .doc(GROUP, "5.0.0", cost::CONSTANT, "Sets the ID that the next entry of a stream must exceed.")
        .keys(Keys::ONE)
        .always_routed()
        .run(set_id::xsetid),
    Command::new("xtrim", -4, WRITE, STREAM)
        .doc(GROUP, "5.0.0", TRIM, "Removes the oldest entries, down to a length or up to an ID.")
        .keys(Keys::ONE)
        .tips(&[UNSTABLE])
        .always_routed()
        .reads_all(false)
        .run(remove::xtrim),
];

const XINFO: &[Command] = &[
    Command::new("xinfo|groups", 3, READONLY, STREAM)
        .doc(GROUP, "5.0.0", cost::CONSTANT, "Returns an empty list, as consumer groups are not supported.")
        .keys(Keys::SECOND)
        .run(info::groups),
    help("xinfo|help", STREAM),
    Command::new("xinfo|stream", -3, READONLY, STREAM)
        .doc(GROUP, "5.0.0", "O(M) for M entries listed.", "Describes a stream's length, IDs and entries.")
        .keys(Keys::SECOND)
        .run(info::stream),
];
