//! The blocked callers of this node, the primaries at which they are queued, and the reports that keep both in step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::replica::waiters::{Interest, Wait};

/// News for one node. It names waiters by their numbers. The reply has the joining and renewed ones that are not
/// queued.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct WaiterReport {
    /// The sender's waiters that leave the receiver's queues, that join them, and that still wait.
    pub(super) left: BTreeSet<u64>,
    pub(super) joining: BTreeMap<u64, Wait>,
    pub(super) renewed: BTreeSet<u64>,
    /// The sender's waiters that have found nothing in their turns, with an attempt at another node.
    pub(super) passing: Vec<u64>,
    /// The receiver's waiters that have a turn.
    pub(super) called: Vec<u64>,
}

/// The node that can queue the waiters of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Host {
    /// The incarnation of the key's primary.
    Node(u64),
    /// The primary is behind a relay, or this node is stopping.
    Unsupported,
    Undecided,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Joining,
    Queued,
    /// The node does not regard itself as the primary, which the next election decides.
    Refused,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) wait: Wait,
    /// The host of each source. It is empty until the waiter first joins.
    hosts: Vec<Host>,
    standings: BTreeMap<u64, Standing>,
    /// Whether the waiter should make an attempt.
    pub(super) is_called: bool,
    /// The hosts at which it has had a turn since it last found nothing.
    callers: BTreeSet<u64>,
    woken: Arc<Notify>,
}

#[derive(Debug, Default)]
pub(super) struct Roster {
    pub(super) members: BTreeMap<u64, Member>,
    /// The number of calls for the waiters of each key, which [fades](Self::fade_calls) with time.
    pub(super) recent_calls: BTreeMap<Bytes, usize>,
    latest: u64,
    /// The unsent report for each node.
    reports: BTreeMap<u64, WaiterReport>,
    /// The nodes to which a report is in flight. There is only one, so that reports arrive in order.
    awaited: BTreeSet<u64>,
}

impl Member {
    pub(super) fn has_joined(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// Returns whether the hosts of all its keys have accepted it.
    pub(super) fn is_queued(&self) -> bool {
        self.hosts.iter().all(|host| matches!(host, Host::Node(_)))
            && self.standings.values().all(|standing| *standing == Standing::Queued)
    }

    /// Returns whether a host has yet to answer.
    pub(super) fn is_joining(&self) -> bool {
        self.standings.values().any(|standing| *standing == Standing::Joining)
    }

    pub(super) fn awaits_election(&self) -> bool {
        self.hosts.contains(&Host::Undecided)
    }

    /// Returns whether some of its keys can get an element without a call.
    pub(super) fn must_poll(&self) -> bool {
        self.hosts.contains(&Host::Unsupported)
    }
}

impl Roster {
    /// Adds a waiter that is not queued anywhere, and returns its number.
    pub(super) fn add(&mut self, wait: Wait, woken: Arc<Notify>) -> u64 {
        self.latest += 1;
        let member = Member {
            wait,
            hosts: Default::default(),
            standings: Default::default(),
            is_called: false,
            callers: Default::default(),
            woken,
        };
        self.members.insert(self.latest, member);
        self.latest
    }

    /// Removes a waiter. A host that has served it has removed it already.
    pub(super) fn remove(&mut self, number: u64, is_served: bool) {
        let Some(Member { standings, .. }) = self.members.remove(&number) else { return };
        let is_removed = is_served && standings.values().eq([&Standing::Queued]);
        standings.into_keys().filter(|_| !is_removed).for_each(|node| self.leave(number, node));
    }

    fn leave(&mut self, number: u64, node: u64) {
        let report = self.reports.entry(node).or_default();
        report.joining.remove(&number);
        report.renewed.remove(&number);
        report.left.insert(number);
    }

    /// Has a waiter queued at the hosts that its keys have now. `renews` also tells them that it still waits.
    pub(super) fn place(&mut self, number: u64, host_of: impl Fn(&[u8]) -> Host, renews: bool) {
        let Some(member) = self.members.get_mut(&number) else { return };
        // A waiter stays where it is until a failover has ended.
        let host = |(at, (key, _)): (usize, &(Bytes, u64))| match host_of(key) {
            Host::Undecided => member.hosts.get(at).copied().unwrap_or(Host::Undecided),
            host => host,
        };
        let hosts = Vec::from_iter(member.wait.sources.iter().enumerate().map(host));
        let has_moved = hosts != member.hosts;
        let mut former = BTreeMap::new();
        if has_moved {
            former = std::mem::take(&mut member.standings);
            for host in &hosts {
                if let Host::Node(node) = host {
                    member.standings.insert(*node, Standing::Joining);
                    former.remove(node);
                }
            }
            member.hosts = hosts;
            member.woken.notify_one();
        }
        for (node, standing) in &member.standings {
            // A waiter that has ignored its call would reserve its keys in vain again.
            if has_moved || *standing == Standing::Refused && !member.is_called {
                let hosted = member.wait.sources.iter().zip(&member.hosts);
                let sources = hosted.filter(|(_, host)| **host == Host::Node(*node));
                let wait = Wait {
                    interest: member.wait.interest,
                    sources: sources.map(|(source, _)| source.clone()).collect(),
                    destination: member.wait.destination.clone(),
                    group: member.wait.group.clone(),
                };
                self.reports.entry(*node).or_default().joining.insert(number, wait);
            } else if renews && *standing == Standing::Queued {
                self.reports.entry(*node).or_default().renewed.insert(number);
            }
        }
        former.into_keys().for_each(|node| self.leave(number, node));
    }

    /// Notes that a waiter of `node` has a turn here.
    pub(super) fn announce_turn(&mut self, node: u64, number: u64) {
        self.reports.entry(node).or_default().called.push(number);
    }

    /// Wakes a waiter that has a turn at `node`, or gives the turn back.
    pub(super) fn handle_call(&mut self, node: u64, number: u64) {
        match self.members.get_mut(&number).filter(|member| member.standings.contains_key(&node)) {
            Some(member) => {
                for (key, _) in &member.wait.sources {
                    *self.recent_calls.entry(key.clone()).or_default() += 1;
                }
                member.callers.insert(node);
                member.is_called = true;
                member.woken.notify_one();
            }
            None => self.leave(number, node),
        }
    }

    /// Halves the counts of recent calls.
    pub(super) fn fade_calls(&mut self) {
        self.recent_calls.retain(|_, calls| {
            *calls /= 2;
            *calls > 0
        });
    }

    /// Ends the turns of a waiter that has found nothing, where its attempt has not. A stream reader sends all its keys to
    /// one primary.
    pub(super) fn pass_turns(&mut self, number: u64) {
        let Some(member) = self.members.get_mut(&number).filter(|member| !member.is_called) else { return };
        let callers = std::mem::take(&mut member.callers);
        if matches!(member.wait.interest, Interest::Read | Interest::Consume) && member.standings.len() > 1 {
            callers.into_iter().for_each(|node| self.reports.entry(node).or_default().passing.push(number));
        }
    }

    pub(super) fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    /// Returns a report and its recipient. [`handle_reply`](Self::handle_reply) must follow.
    pub(super) fn poll_report(&mut self) -> Option<(u64, WaiterReport)> {
        let node = *self.reports.keys().find(|node| !self.awaited.contains(*node))?;
        self.awaited.insert(node);
        self.reports.remove_entry(&node)
    }

    /// Handles the end of a report. One that has failed counts as accepted, until the next renewal shows otherwise.
    pub(super) fn handle_reply(&mut self, node: u64, sent: &WaiterReport, refused: &BTreeSet<u64>) {
        self.awaited.remove(&node);
        for number in sent.joining.keys().chain(refused) {
            let Some(member) = self.members.get_mut(number) else { continue };
            let Some(standing) = member.standings.get_mut(&node) else { continue };
            let new = if refused.contains(number) { Standing::Refused } else { Standing::Queued };
            if std::mem::replace(standing, new) != new {
                member.woken.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the recipient of each report, with the numbers of waiters that leave, join and are renewed.
    fn exchange(roster: &mut Roster, refused: &[u64]) -> Vec<(u64, [usize; 3])> {
        let mut sent = Vec::new();
        while let Some((node, report)) = roster.poll_report() {
            roster.handle_reply(node, &report, &refused.iter().copied().collect());
            sent.push((node, [report.left.len(), report.joining.len(), report.renewed.len()]));
        }
        sent
    }

    #[test]
    fn calls_of_a_burst_are_forgotten_so_that_waiters_check_their_keys_again() {
        let mut roster = Roster::default();
        let wait =
            Wait { interest: Interest::Take, sources: vec![("k".into(), 0)], destination: None, group: None };
        for _ in 0..200 {
            let number = roster.add(wait.clone(), Arc::default());
            roster.place(number, |_| Host::Node(1), false);
            assert!(!roster.members[&number].is_queued());
            exchange(&mut roster, &[]);
            assert!(roster.members[&number].is_queued());
            roster.handle_call(1, number);
        }
        assert_eq!(roster.recent_calls.get(&b"k"[..]), Some(&200));
        for _ in 0..8 {
            roster.fade_calls();
        }
        assert!(roster.recent_calls.is_empty());
    }

    #[test]
    fn waiter_follows_the_primary_and_joins_again_after_a_refusal() {
        let mut roster = Roster::default();
        let wait =
            Wait { interest: Interest::Take, sources: vec![("k".into(), 0)], destination: None, group: None };
        let number = roster.add(wait, Arc::default());
        roster.place(number, |_| Host::Node(1), false);
        assert!(roster.members[&number].is_joining());
        assert_eq!(exchange(&mut roster, &[]), [(1, [0, 1, 0])]);
        roster.place(number, |_| Host::Undecided, true);
        assert_eq!(exchange(&mut roster, &[]), [(1, [0, 0, 1])]);
        roster.place(number, |_| Host::Node(2), false);
        assert_eq!(exchange(&mut roster, &[number]), [(1, [1, 0, 0]), (2, [0, 1, 0])]);
        assert!(!roster.members[&number].must_poll() && !roster.members[&number].is_called);
        roster.handle_call(2, number);
        roster.place(number, |_| Host::Node(2), false);
        assert_eq!(exchange(&mut roster, &[]), [], "it has not reacted yet");
        roster.members.values_mut().for_each(|member| member.is_called = false);
        roster.place(number, |_| Host::Node(2), false);
        assert_eq!(exchange(&mut roster, &[]), [(2, [0, 1, 0])]);
        roster.remove(number, true);
        assert_eq!(exchange(&mut roster, &[]), []);
        roster.handle_call(2, number);
        assert_eq!(exchange(&mut roster, &[]), [(2, [1, 0, 0])]);
    }
}
