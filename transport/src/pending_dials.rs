//! Which addresses are being dialed, so that each is dialed once at a time.

use crate::datagram::canonical;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The dials under way: one at a time for each address.
#[derive(Debug, Default)]
pub(crate) struct Dialing(Mutex<BTreeMap<SocketAddr, Turn>>);

#[derive(Debug)]
struct Turn {
    since: Instant,
    waiting: usize,
    gate: Arc<tokio::sync::Mutex<()>>,
}

/// A dial that has taken longer than this may well fail: it is no reason to turn away a peer that dials us.
const PROMISING: Duration = Duration::from_secs(1);

/// One who dials, or waits for another's dial to the same address.
pub(crate) struct Waiting<'a> {
    dialing: &'a Dialing,
    addr: SocketAddr,
    pub(crate) gate: Arc<tokio::sync::Mutex<()>>,
}

impl Dialing {
    /// Whether a dial to `addr` has just begun and is likely to succeed.
    pub(crate) fn is_promising(&self, addr: SocketAddr, now: Instant) -> bool {
        self.0.lock().get(&canonical(addr)).is_some_and(|turn| now.duration_since(turn.since) < PROMISING)
    }

    pub(crate) fn wait(&self, addr: SocketAddr) -> Waiting<'_> {
        let mut turns = self.0.lock();
        let turn = turns.entry(addr).or_insert_with(|| Turn {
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
