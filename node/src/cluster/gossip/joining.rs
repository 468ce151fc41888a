//! Decides when a starting node may serve.
//!
//! A node that lost its data must not issue stamps lower than those of the lost entries, so it first reads
//! the clocks of all reachable peers. It then syncs from one of them, so that its clients do not see keys
//! vanish.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rumour_crdt::Hlc;
use tokio::time::Instant;

/// The number of attempts before an address counts as unreachable. On a bad network, a single attempt may
/// fail by chance.
const ATTEMPTS: u8 = 2;

/// The progress of one join. Does no I/O: `now` is passed in.
///
/// [`learn`](Self::learn) adds addresses to contact. [`mark_clock_read`](Self::mark_clock_read) and
/// [`unreachable`](Self::unreachable) record the outcome for each, and [`filled`](Self::filled) completes the
/// last step. Check [`is_done`](Self::is_done) after each call.
#[derive(Debug)]
pub(crate) struct Joining {
    peers: BTreeMap<SocketAddr, Contact>,
    peer_clocks: BTreeMap<SocketAddr, Hlc>,
    deadline: Instant,
    filled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Contact {
    /// No response yet. Holds the number of failed attempts.
    Pending(u8),
    ClockRead,
    Unreachable,
}

impl Joining {
    /// Starts a join. After `patience`, the node serves with the data that it has and reports the timeout.
    pub(crate) fn new(seeds: impl IntoIterator<Item = SocketAddr>, now: Instant, patience: Duration) -> Self {
        let peers = seeds.into_iter().map(|seed| (seed, Contact::Pending(0))).collect();
        Self { peers, peer_clocks: BTreeMap::new(), deadline: now + patience, filled: false }
    }

    /// Adds the addresses of live members that a peer reported.
    pub(crate) fn learn(&mut self, addrs: impl IntoIterator<Item = SocketAddr>) {
        for addr in addrs {
            self.peers.entry(addr).or_insert(Contact::Pending(0));
        }
    }

    /// Records the clock of the peer at `addr`. It is applied only once all clocks are known, so that a wrong clock
    /// on the first peer to respond cannot mislead this node.
    pub(crate) fn record_peer_clock(&mut self, addr: SocketAddr, clock: Hlc) {
        let known = self.peer_clocks.entry(addr).or_default();
        *known = clock.max(*known);
    }

    /// Returns the clocks recorded since the last call.
    pub(crate) fn take_peer_clocks(&mut self) -> Vec<Hlc> {
        std::mem::take(&mut self.peer_clocks).into_values().collect()
    }

    /// Records that the peer at `addr` connected on its own initiative. Its clock still has to be read.
    pub(crate) fn came(&mut self, addr: SocketAddr) {
        let contact = self.peers.entry(addr).or_insert(Contact::Pending(0));
        if *contact == Contact::Unreachable {
            *contact = Contact::Pending(0);
        }
    }

    /// Resumes the join after the node has waited for something else. Adds the `peers` that have appeared
    /// meanwhile, and sets a new `deadline`.
    pub(crate) fn resume(&mut self, peers: impl IntoIterator<Item = SocketAddr>, deadline: Instant) {
        peers.into_iter().for_each(|addr| self.came(addr));
        self.deadline = deadline;
    }

    /// Records that the clock of the peer at `addr` was read.
    pub(crate) fn mark_clock_read(&mut self, addr: SocketAddr) {
        self.peers.insert(addr, Contact::ClockRead);
    }

    /// Records a failed attempt. After `ATTEMPTS` failures, the join stops waiting for `addr`.
    pub(crate) fn unreachable(&mut self, addr: SocketAddr) {
        let contact = self.peers.entry(addr).or_insert(Contact::Unreachable);
        if let Contact::Pending(failures) = contact {
            *contact = match *failures + 1 {
                ATTEMPTS => Contact::Unreachable,
                failures => Contact::Pending(failures),
            };
        }
    }

    /// Records that `addr` is this node's own address.
    pub(crate) fn is_own(&mut self, addr: SocketAddr) {
        self.peers.insert(addr, Contact::Unreachable);
    }

    /// Records that a sync with a serving peer has succeeded, or that no peer serves yet.
    pub(crate) fn filled(&mut self) {
        self.filled = true;
    }

    pub(crate) fn is_filled(&self) -> bool {
        self.filled
    }

    /// Returns whether the clocks of all reachable peers have been read.
    pub(crate) fn has_all_clocks(&self) -> bool {
        !self.peers.values().any(|contact| matches!(contact, Contact::Pending(_)))
    }

    /// Returns whether no peer's clock has been read.
    pub(crate) fn is_alone(&self) -> bool {
        !self.peers.values().any(|contact| *contact == Contact::ClockRead)
    }

    /// Returns whether the node may serve.
    pub(crate) fn is_done(&self, now: Instant) -> bool {
        (self.has_all_clocks() && (self.filled || self.is_alone())) || self.is_overdue(now)
    }

    /// Returns whether the deadline has passed.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        now >= self.deadline
    }

    /// Returns the addresses that the join is still waiting for.
    pub(crate) fn pending(&self) -> impl Iterator<Item = SocketAddr> {
        self.peers.iter().filter(|(_, contact)| matches!(contact, Contact::Pending(_))).map(|(addr, _)| *addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_node_serves_at_once() {
        let now = Instant::now();
        assert!(Joining::new([], now, Duration::from_secs(30)).is_done(now));
    }

    #[tokio::test(start_paused = true)]
    async fn new_node_reads_all_clocks_and_syncs_before_serving() {
        let now = Instant::now();
        let mut joining = Joining::new([addr(1)], now, Duration::from_secs(30));
        assert!(!joining.is_done(now));
        joining.learn([addr(2), addr(3)]);
        joining.mark_clock_read(addr(1));
        joining.filled();
        assert!(!joining.is_done(now), "2 and 3 may hold later clocks");
        joining.mark_clock_read(addr(2));
        joining.unreachable(addr(3));
        assert!(!joining.is_done(now), "one attempt may fail by chance");
        joining.unreachable(addr(3));
        assert!(joining.is_done(now));
    }

    #[tokio::test(start_paused = true)]
    async fn join_waits_for_sync_even_if_peer_becomes_unreachable() {
        let now = Instant::now();
        let mut joining = Joining::new([addr(1)], now, Duration::from_secs(30));
        joining.mark_clock_read(addr(1));
        joining.unreachable(addr(1));
        assert!(!joining.is_alone());
        assert!(!joining.is_done(now));
        assert!(joining.is_done(now + Duration::from_secs(30)), "patience has an end");
        joining.filled();
        assert!(joining.is_done(now));
    }

    #[tokio::test(start_paused = true)]
    async fn join_does_not_wait_for_the_clocks_of_dead_seeds() {
        let now = Instant::now();
        let mut joining = Joining::new([addr(1), addr(2)], now, Duration::from_secs(30));
        joining.unreachable(addr(1));
        joining.unreachable(addr(1));
        assert!(!joining.is_done(now));
        joining.is_own(addr(2));
        assert!(joining.is_done(now));
    }
}
