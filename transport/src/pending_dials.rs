//! Tracks pending dials, so that each address has at most one dial in progress.

use crate::datagram::canonical;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The dials in progress, by address.
#[derive(Debug, Default)]
pub(crate) struct Dialing(Mutex<BTreeMap<SocketAddr, DialTurn>>);

#[derive(Debug)]
struct DialTurn {
    since: Instant,
    waiting: usize,
    gate: Arc<tokio::sync::Mutex<()>>,
}

/// The age after which a dial is likely to fail, and no longer justifies refusing an incoming connection from
/// that peer.
const DIAL_STALE_AFTER: Duration = Duration::from_secs(1);

/// A guard held by a task that is dialing an address or waiting for another task's dial to it.
pub(crate) struct Waiting<'a> {
    dialing: &'a Dialing,
    addr: SocketAddr,
    pub(crate) gate: Arc<tokio::sync::Mutex<()>>,
}

impl Dialing {
    /// Returns whether a dial to `addr` started recently and is therefore likely to succeed.
    pub(crate) fn has_recent_dial(&self, addr: SocketAddr, now: Instant) -> bool {
        self.0
            .lock()
            .get(&canonical(addr))
            .is_some_and(|turn| now.duration_since(turn.since) < DIAL_STALE_AFTER)
    }

    pub(crate) fn wait(&self, addr: SocketAddr) -> Waiting<'_> {
        let mut turns = self.0.lock();
        let turn = turns.entry(addr).or_insert_with(|| DialTurn {
            since: Instant::now(),
            waiting: 0,
            gate: Arc::default(),
        });
        turn.waiting += 1;
        Waiting { dialing: self, addr, gate: turn.gate.clone() }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut turns = self.dialing.0.lock();
        if let Some(turn) = turns.get_mut(&self.addr) {
            turn.waiting -= 1;
            if turn.waiting == 0 {
                turns.remove(&self.addr);
            }
        }
    }
}
