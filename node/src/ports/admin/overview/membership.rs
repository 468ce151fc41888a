//! Warnings about blocked membership changes and suspended slots.

use super::verdict::names;
use crate::base::advice::{bring_back, forget_each};
use crate::replica::report::status::{BlockReason, Status, Warning};

/// Returns a warning that states how many slots refuse quorums, which nodes they wait for, and until when.
pub(super) fn suspension(status: &Status, now_ms: u64) -> Option<Warning> {
    let suspended = status.membership.suspended.as_ref()?;
    let slots = suspended.slots;
    let lasted = duration(now_ms.saturating_sub(suspended.since_ms));
    if suspended.missing.is_empty() {
        let cause = format!("{slots} slots have refused quorum operations for {lasted}");
        return Some(Warning::new(cause, "Wait: the missing nodes have handed over their writes."));
    }
    let missing = names(&Vec::from_iter(&suspended.missing));
    let deadline = match suspended.accept_loss_at_ms {
        Some(at_ms) => format!(
            "Otherwise, writes that only they hold will count as lost in {}",
            duration(at_ms.saturating_sub(now_ms))
        ),
        None => "No timeout applies".to_owned(),
    };
    Some(Warning::new(
        format!("{slots} slots have refused quorum operations for {lasted}, waiting for {missing}"),
        format!(
            "If those nodes are running, reconnect them without a restart. {deadline}. Forget only those that \
             are dead: {}.",
            forget_each(&suspended.missing)
        ),
    ))
}

/// Returns a warning that states why membership changes are blocked, by which nodes, and for how long.
pub(super) fn blocker(status: &Status, now_ms: u64) -> Option<Warning> {
    let blocker = status.membership.blocked.as_ref()?;
    let (why, action) = match blocker.reason {
        BlockReason::NoMajority => ("there is no majority without", bring_back(&blocker.nodes)),
        BlockReason::OwnersDown => (
            "slots cannot move without",
            "If they are running, reconnect them without a restart. After --rebalance-after the cluster \
             suspends those slots and continues."
                .to_owned(),
        ),
        BlockReason::SlotsMoving => (
            "slots are still moving to or from",
            "Wait if `rumour events --follow` on those nodes shows progress. Otherwise check their links to \
             all other nodes."
                .to_owned(),
        ),
    };
    let lasted = duration(now_ms.saturating_sub(blocker.since_ms));
    let nodes = names(&Vec::from_iter(&blocker.nodes));
    Some(Warning::new(format!("Membership changes have been blocked for {lasted}: {why} {nodes}"), action))
}

fn duration(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}
