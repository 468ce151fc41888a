//! Transactions.

use super::common::ANYWHERE;
use super::cost;
use crate::ports::redis::command::category::TRANSACTION;
use crate::ports::redis::command::flag::{ALLOW_BUSY, FAST, SKIP_SLOWLOG};
use crate::ports::redis::command::{Command, Control, Keys, StrongUse};

const GROUP: &str = "transactions";

pub(super) static COMMANDS: &[Command] = &[
    Command::new("discard", 1, ANYWHERE | FAST | ALLOW_BUSY, TRANSACTION)
        .doc(GROUP, "2.0.0", cost::QUEUE, "Abandons the open transaction.")
        .never_queued()
        .controls(Control::Discard),
    Command::new("exec", 1, ANYWHERE | SKIP_SLOWLOG, TRANSACTION)
        .doc(
            GROUP,
            "1.2.0",
            "The sum over the queued commands.",
            "Runs the queued commands while this node's other clients wait.",
        )
        .never_queued()
        .exclusive()
        .depends_on_value()
        .controls(Control::Exec),
    Command::new("multi", 1, ANYWHERE | FAST | ALLOW_BUSY, TRANSACTION)
        .doc(GROUP, "1.2.0", cost::CONSTANT, "Opens a transaction: later commands are queued until EXEC.")
        .never_queued()
        .controls(Control::Multi),
    Command::new("unwatch", 1, ANYWHERE | FAST | ALLOW_BUSY, TRANSACTION)
        .doc(GROUP, "2.2.0", "O(K) for K watched keys.", "Stops watching all keys.")
        .strong_use(StrongUse::Keyless)
        .controls(Control::Unwatch),
    Command::new("watch", -2, ANYWHERE | FAST | ALLOW_BUSY, TRANSACTION)
        .doc(
            GROUP,
            "2.2.0",
            "O(K log K) for K watched keys.",
            "Makes the next EXEC do nothing if one of the keys changes.",
        )
        .keys(Keys::ALL)
        .never_queued()
        .reads_metadata()
        .depends_on_value()
        .controls(Control::Watch),
];
