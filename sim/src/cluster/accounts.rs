//! Checks that the status and the events of a node agree with what happened.

use std::collections::{BTreeMap, BTreeSet};

use rumour::placement::SLOTS;
use rumour::{Event, MemberState, NodeId, Status};
use rumour_crdt::Body;

use super::{Cluster, Running};
use crate::check::{Checked, Replica, is_journal, require, require_in};

const COUNTERS_AGREE: &str = "a node's counters agree with what happened";

/// Upper estimates of the memory that a store needs when it is empty, and for an entry besides its payload.
const TABLES_BYTES_MAX: u64 = 300_000;
const ENTRY_BYTES_MAX: u64 = 400;

impl Cluster {
    /// Checks the accounts that must be right at every moment.
    pub(super) fn inspect_accounts(&self) {
        self.with_running(|_, running| {
            let status = running.node.status();
            running.watch.report(running.watch.replica(|replica| check_counters(&status, replica)));
            running.watch.report(check_member_events(running, &status));
        });
    }

    /// Checks that every node reports a cluster without faults or pending work. Call it on a settled cluster.
    pub(crate) fn check_healthy(&self) {
        let members = self.all_running().len();
        let owners = self.owners().min(self.running().len());
        self.with_running(|_, running| {
            let status = running.node.status();
            running.watch.report(check_healthy(running, &status, members, owners));
            running.watch.report(check_history(running, &status));
        });
    }
}

fn check_counters(status: &Status, replica: &Replica) -> Checked {
    let (entries, removed) = (replica.entries(), replica.removals());
    // The pending writes to a source are not keys.
    let pending = entries.iter().filter(|(key, entry)| is_journal(key) && entry.is_visible()).count();
    for (what, reported, observed) in [
        ("entries", status.keys + status.tombstones, (entries.len() - pending) as u64),
        ("evicted keys", status.memory.evicted, replica.evicted()),
    ] {
        require_in(COUNTERS_AGREE, what, reported, observed..=observed)?;
    }
    for (what, reported, observed) in [
        ("collected tombstones", status.collection.collected, removed.collected),
        ("forced tombstones", status.collection.forced, removed.forced),
    ] {
        // The observer sees an eviction when a tombstone is replaced by a debt.
        require_in(COUNTERS_AGREE, what, reported, observed..=observed + replica.evicted_dead())?;
    }
    // A live entry that is reported as gone becomes a tombstone, which is no removal.
    require_in(COUNTERS_AGREE, "entries reported as gone", status.collection.gone, removed.gone..=u64::MAX)?;
    let (mut least, mut most) = (0, TABLES_BYTES_MAX);
    for (key, entry) in entries {
        if let Body::Value(value) = entry.body() {
            least += value.len() as u64;
        }
        most += 2 * (key.len() + entry.payload_bytes()) as u64 + ENTRY_BYTES_MAX;
    }
    require_in("memory accounting matches the entries", "used bytes", status.memory.used_bytes, least..=most)
}

/// Replays the remembered events, which must lead to the members' current states.
fn check_member_events(running: &Running, status: &Status) -> Checked {
    const RULE: &str = "events report every change of a member";
    // `None` stands for a member that has left. Members without a remembered event are not checked.
    let mut states: BTreeMap<NodeId, Option<MemberState>> = BTreeMap::new();
    for remembered in running.node.engine().recent_events() {
        match remembered.event {
            Event::MemberJoined { node, .. } => _ = states.insert(node, Some(MemberState::Joining)),
            Event::MemberLeft { node } => _ = states.insert(node, None),
            Event::MemberChanged { node, from, to } => {
                let before = states.insert(node.clone(), Some(to));
                require(from != to && before.is_none_or(|before| before == Some(from)), RULE, || {
                    format!("{node} was {before:?}, and changed from {from} to {to}")
                })?;
            }
            _ => {}
        }
    }
    states.into_iter().try_for_each(|(node, state)| {
        let listed = status.members.iter().find(|member| member.node == node).map(|member| member.state);
        require(listed == state, RULE, || format!("{node} is {listed:?}, and {state:?} by the events"))
    })
}

fn check_healthy(running: &Running, status: &Status, members: usize, owners: usize) -> Checked {
    let engine = running.node.engine();
    let (Status { replication, membership, slots, .. }, coverage) = (status, engine.coverage());
    let is_covered = coverage.is_some_and(|coverage| {
        (coverage.complete, coverage.short, coverage.ownerless) == (SLOTS as u64, 0, 0)
            && coverage.copies_min == owners as u64
            && !coverage.moving
    });
    let is_well = |member: &rumour::status::MemberStatus| {
        member.state == MemberState::Healthy && member.queued == 0 && !member.clock_fault
    };
    let owned: u64 = status.members.iter().map(|member| member.slots).sum();
    let facts: [(bool, &dyn std::fmt::Debug); 7] = [
        (replication.queued == 0 && replication.lag_ms == 0, replication),
        (status.members.len() == members && status.members.iter().all(is_well), &status.members),
        (owned == (SLOTS * owners) as u64, &status.members),
        (membership.blocked.is_none() && membership.suspended.is_none(), membership),
        (membership.awaiting_admission.is_empty(), membership),
        (!slots.moving && slots.held == slots.owned && slots.served == slots.owned, slots),
        (is_covered, &coverage),
    ];
    facts.into_iter().try_for_each(|(holds, shown)| {
        require(holds, "a healthy cluster reports that it is healthy", || format!("{shown:?}"))
    })
}

/// Checks that each recorded change leads from the previous member list to the next, up to the current one.
fn check_history(running: &Running, status: &Status) -> Checked {
    const RULE: &str = "the history lists every change of the members";
    let history = running.node.engine().configuration_history();
    let latest = history.last().map(|change| &change.members);
    require(latest == status.configuration.as_ref().map(|known| &known.members), RULE, || {
        format!("it ends with {latest:?}, and the configuration is {:?}", status.configuration)
    })?;
    history.windows(2).try_for_each(|pair| {
        let [before, after] = [&pair[0], &pair[1]].map(|change| BTreeSet::from_iter(&change.members));
        let is_right = after.difference(&before).copied().eq(&pair[1].added)
            && before.difference(&after).copied().eq(&pair[1].removed);
        require(is_right, RULE, || format!("{pair:?}"))
    })
}
