//! Commands about HyperLogLogs.

use super::common::one_key;
use super::cost;
use crate::ports::redis::command::category::HYPERLOGLOG;
use crate::ports::redis::command::flag::{DENYOOM, FAST, READONLY, WRITE};
use crate::ports::redis::command::{Command, KeyUse, Keys};
use crate::ports::redis::commands::hyperloglog;

const GROUP: &str = "hyperloglog";
const REGISTERS: &str = "O(K * R) for K keys with up to R = 16384 registers each.";

pub(super) static COMMANDS: &[Command] = &[
    one_key("pfadd", -2, WRITE | DENYOOM | FAST, HYPERLOGLOG)
        .doc(
            GROUP,
            "2.8.9",
            cost::ARGUMENTS,
            "Counts elements in a HyperLogLog and returns whether it changed.",
        )
        .run(hyperloglog::pfadd),
    Command::new("pfcount", -2, READONLY, HYPERLOGLOG)
        .doc(
            GROUP,
            "2.8.9",
            REGISTERS,
            "Estimates how many distinct elements the HyperLogLogs have together.",
        )
        .keys(Keys::ALL)
        .run(hyperloglog::pfcount),
    Command::new("pfmerge", -2, WRITE | DENYOOM, HYPERLOGLOG)
        .doc(GROUP, "2.8.9", REGISTERS, "Adds the elements of other HyperLogLogs to the first one.")
        .keys(Keys::ALL)
        .key_use(|_, at| if at == 0 { KeyUse::ReadWrite } else { KeyUse::Read })
        .reads_before(|_, args| args.len() - 1)
        .exclusive()
        .event(|_, _| "pfadd")
        .depends_on_value()
        .run(hyperloglog::pfmerge),
];
