//! The handle of one blocked caller, which decides when it makes an attempt.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::WaitingService;
use crate::replica::waiters::{Interest, Ticket, Wait};

/// The interval at which a queued waiter looks at its own node's copies, in case a call was lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between the attempts of a waiter that no primary can call.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A blocked caller. Dropping it gives up its places and its turn.
pub(crate) struct Waiter {
    service: Arc<WaitingService>,
    number: u64,
    woken: Arc<Notify>,
    checked_at: Instant,
    is_served: bool,
}

impl WaitingService {
    /// Adds a waiter. Call this before it first looks at its keys, so that no change is missed.
    pub(crate) fn add(
        self: &Arc<Self>,
        keys: Vec<Bytes>,
        destination: Option<Bytes>,
        group: Option<Bytes>,
        interest: Interest,
    ) -> Waiter {
        let mut wait =
            Wait { interest, sources: keys.into_iter().map(|key| (key, 0)).collect(), destination, group };
        self.note_versions(&mut wait);
        let woken = Arc::new(Notify::new());
        let number = self.state.lock().roster.add(wait, woken.clone());
        Waiter { service: self.clone(), number, woken, checked_at: Instant::now(), is_served: false }
    }

    /// Records the versions that a reader is about to see. A key with elements may have none for it.
    fn note_versions(&self, wait: &mut Wait) {
        if wait.interest == Interest::Read {
            wait.sources
                .iter_mut()
                .for_each(|(key, seen)| *seen = self.peers.replica.key_state(key, None).version);
        }
    }
}

impl Waiter {
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket { node: self.service.peers.me.incarnation, number: self.number }
    }

    /// Records that the waiter has not looked at its keys, so that their primaries call it if they have elements.
    pub(crate) fn forget_versions(&self) {
        if let Some(member) = self.service.state.lock().roster.members.get_mut(&self.number) {
            member.wait.sources.iter_mut().for_each(|(_, seen)| *seen = 0);
        }
    }

    /// Queues the waiter at the primaries of its keys, unless it has done so. Call this whenever it has found nothing.
    pub(crate) fn join(&self) {
        let mut state = self.service.state.lock();
        state.roster.pass_turns(self.number);
        self.service.place(&mut state, self.number, false);
        drop(state);
        self.service.send_reports();
        self.service.start();
    }

    /// Waits until the primaries have answered [`join`](Self::join), or there is a reason for an attempt.
    pub(crate) async fn await_joined(&self, deadline: Option<Instant>) {
        let is = |test: fn(&super::roster::Member) -> bool| {
            self.service
                .state
                .lock()
                .roster
                .members
                .get(&self.number)
                .is_some_and(|it| test(it) && !it.is_called)
        };
        let joined = async {
            while is(super::roster::Member::awaits_election) {
                self.service.routing.await_change().await;
                self.join();
            }
            while is(super::roster::Member::is_joining) {
                self.woken.notified().await;
            }
        };
        let limit = Instant::now() + CHECK_INTERVAL;
        let _ = timeout_at(deadline.map_or(limit, |deadline| deadline.min(limit)), joined).await;
    }

    /// Returns whether the node hands out elements to this waiter now.
    pub(crate) fn may_attempt(&self) -> bool {
        self.resumes_at(Instant::now()).is_none()
    }

    /// Records that an attempt has succeeded.
    pub(crate) fn note_served(&mut self) {
        self.is_served = true;
    }

    /// Waits until an attempt may succeed. Returns `false` at the deadline. `lacks` returns whether this node's copy
    /// of a key says nothing. This may be cancelled and called again.
    ///
    /// A waiter that has joined makes no attempt without a reason. It therefore has no request in flight whose
    /// outcome a crash of the primary could leave in doubt.
    pub(crate) async fn wait(&mut self, deadline: Option<Instant>, lacks: impl Fn(&[u8]) -> bool) -> bool {
        loop {
            let now = Instant::now();
            if deadline.is_some_and(|deadline| deadline <= now) {
                return false;
            }
            let Some(wake_at) = self.resumes_at(now).or_else(|| self.next_check(now, &lacks)) else {
                return true;
            };
            let _ = timeout_at(deadline.map_or(wake_at, |at| at.min(wake_at)), self.woken.notified()).await;
        }
    }

    /// Returns when to look again, if a stopping node keeps this waiter from attempts.
    fn resumes_at(&self, now: Instant) -> Option<Instant> {
        let state = self.service.state.lock();
        let takes =
            state.roster.members.get(&self.number).is_some_and(|it| it.wait.interest != Interest::Read);
        if state.is_closed {
            Some(now + CHECK_INTERVAL)
        } else {
            state.paused_until.filter(|until| takes && *until > now)
        }
    }

    /// Returns when to look again, or `None` if an attempt is due now.
    fn next_check(&mut self, now: Instant, lacks: impl Fn(&[u8]) -> bool) -> Option<Instant> {
        let replica = &self.service.peers.replica;
        let mut state = self.service.state.lock();
        let roster = &mut state.roster;
        let member = roster.members.get_mut(&self.number)?;
        let is_in_line = member.wait.interest != Interest::Read && member.is_queued();
        let interval = if member.must_poll() { POLL_INTERVAL } else { CHECK_INTERVAL };
        let may_have_element = |(key, seen): &(Bytes, u64)| {
            let shown = replica.key_state(key, member.wait.group.as_deref());
            let is_new = member.wait.interest != Interest::Read || shown.version != *seen;
            // While the line moves, its elements belong to older waiters, and an attempt would only be held.
            let awaits_turn = is_in_line && roster.recent_calls.contains_key(key);
            replica.store.slots.serves(key) && (shown.elements > 0 && is_new && !awaits_turn || lacks(key))
        };
        let mut is_due = std::mem::take(&mut member.is_called) || !member.has_joined();
        if is_due || now >= self.checked_at + interval {
            self.checked_at = now;
            is_due = is_due || member.must_poll() || member.wait.sources.iter().any(may_have_element);
        }
        if is_due {
            self.service.note_versions(&mut member.wait);
        }
        (!is_due).then_some(self.checked_at + interval)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut state = self.service.state.lock();
        state.left_at = Some(Instant::now());
        state.roster.remove(self.number, self.is_served);
        // The service's task sends the report, because a future may be dropped outside the runtime.
        if state.roster.has_reports() {
            self.service.peers.replica.waiters.called.notify_one();
        }
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Waiter").field(&self.number).finish()
    }
}
