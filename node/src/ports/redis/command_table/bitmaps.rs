//! Commands about bitmaps.

use super::common::one_key;
use crate::engine::Dependency;
use crate::ports::redis::command::category::BITMAP;
use crate::ports::redis::command::flag::{DENYOOM, FAST, READONLY, WRITE};
use crate::ports::redis::command::{Command, KeyUse, Keys};
use crate::ports::redis::commands::bitmaps::{bit, bitfield, bitop, search};

const GROUP: &str = "bitmap";
const READ: &str = "O(M) for M bits read. A compressed value is decompressed in full.";
const EDIT: &str =
    "Amortised O(M) for M bits written or added on this node. Replicas receive the whole value.";

pub(super) static COMMANDS: &[Command] = &[
    one_key("bitcount", -2, READONLY, BITMAP)
        .doc(GROUP, "2.6.0", READ, "Counts the ones in a string, or in a range of its bytes or bits.")
        .run(search::bitcount),
    one_key("bitfield", -2, WRITE | DENYOOM, BITMAP)
        .doc(GROUP, "3.2.0", EDIT, "Reads, sets and increments integers that are packed into a string.")
        .reads_before(|_, args| usize::from(!bitfield::writes(args)))
        .key_use(|args, _| if bitfield::writes(args) { KeyUse::ReadWrite } else { KeyUse::Read })
        .depends_on(|args| Dependency::Value.when(bitfield::writes(args)))
        .event(|_, _| "setbit")
        .run(bitfield::bitfield),
    one_key("bitfield_ro", -2, READONLY | FAST, BITMAP)
        .doc(GROUP, "6.0.0", READ, "Reads integers that are packed into a string.")
        .run(bitfield::bitfield_ro),
    Command::new("bitop", -4, WRITE | DENYOOM, BITMAP)
        .doc(
            GROUP,
            "2.6.0",
            "O(K * L) for K sources, of which the longest has L bytes.",
            "Writes the AND, OR, XOR or NOT of strings to a key.",
        )
        .keys(Keys { first: 2, last: -1, step: 1 })
        .stores_result()
        // The handler writes directly, so it cannot be prepared from snapshots.
        .reads_all(false)
        .event(|_, _| "set")
        .run(bitop::bitop),
    one_key("bitpos", -3, READONLY, BITMAP)
        .doc(GROUP, "2.8.7", READ, "Returns the offset of a string's first zero or one.")
        .run(search::bitpos),
    one_key("getbit", 3, READONLY | FAST, BITMAP)
        .doc(GROUP, "2.2.0", READ, "Reads one bit of a string.")
        .run(bit::getbit),
    one_key("setbit", 4, WRITE | DENYOOM, BITMAP)
        .doc(GROUP, "2.2.0", EDIT, "Writes one bit of a string and returns the previous bit.")
        .returns_content()
        .depends_on_value()
        .run(bit::setbit),
];
