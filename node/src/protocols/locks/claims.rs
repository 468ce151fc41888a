//! Acquires locks for the callers on this node, and learns when waiters are granted theirs.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};

use super::messages::{Ask, Reply};
use super::{LockService, PATIENCE, TICK, after};
use crate::cluster::lock_group::client::Standing;
use crate::cluster::lock_group::command::{
    Acquire, INFO_BYTES_LIMIT, NAME_BYTES_LIMIT, Name, Operation, Outcome,
};
use crate::cluster::lock_group::{LockError, with_margin};

const LEASE_DEFAULT: Duration = Duration::from_secs(30);
/// A shorter lease could not be renewed in time even on a fast network.
const LEASE_MIN: Duration = Duration::from_millis(100);

/// A caller's request for a lock.
#[derive(Debug, Clone)]
pub(crate) struct WantedLock {
    pub(crate) name: Name,
    pub(crate) owner: u64,
    pub(crate) is_shared: bool,
    pub(crate) lease: Option<Duration>,
    pub(crate) wait: Duration,
    pub(crate) info: Bytes,
}

/// A request that the group may know. Dropping it withdraws the request or releases the lock.
pub(crate) struct LockClaim {
    service: Arc<LockService>,
    number: u64,
}

impl LockClaim {
    fn standing(&self) -> Standing {
        let LockService { peers, client, submitted, .. } = &*self.service;
        if peers.stop.is_cancelled() {
            return Standing::Gone;
        }
        let mut client = client.lock();
        let standing = client.standing(self.number, peers.replica.clock.moment());
        if standing == Standing::Gone {
            submitted.notify_one();
        }
        standing
    }

    /// Returns how long the lock stays held if no renewal succeeds, or `None` if it is lost.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let Standing::Held { remaining_ms, .. } = self.standing() else { return None };
        Some(Duration::from_millis(remaining_ms))
    }

    /// Waits until `test` returns something for the claim's standing.
    async fn wait_for<T>(&self, test: impl Fn(Standing) -> Option<T>) -> T {
        let changes = self.service.client.lock().changes(self.number);
        loop {
            let changed = pin!(changes.notified());
            let standing = self.standing();
            if let Some(result) = test(standing) {
                return result;
            }
            // Timers stop while the machine is suspended, but leases do not.
            let pause = match standing {
                Standing::Held { remaining_ms, .. } => Duration::from_millis(remaining_ms).min(5 * TICK),
                _ => PATIENCE,
            };
            let _ = self.service.peers.stop.run_until_cancelled(timeout(pause, changed)).await;
        }
    }

    pub(crate) async fn lost(&self) {
        self.wait_for(|standing| (standing == Standing::Gone).then_some(())).await;
    }

    /// Releases the lock, and waits until the group has confirmed that.
    pub(crate) async fn release(self) -> Result<(), LockError> {
        self.remaining().ok_or(LockError::Lost)?;
        let confirmation = self.service.client.lock().release(self.number).ok_or(LockError::Lost)?;
        self.service.submitted.notify_one();
        match self.service.until(Instant::now() + PATIENCE, confirmation).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(LockError::Unconfirmed),
        }
    }
}

impl Drop for LockClaim {
    fn drop(&mut self) {
        if self.service.client.lock().release(self.number).is_some() {
            self.service.submitted.notify_one();
        }
    }
}

impl LockService {
    /// Returns a number that no other owner on this node has.
    pub(crate) fn new_owner(&self) -> u64 {
        self.client.lock().next_number()
    }

    /// Waits for a lock. Returns the claim that holds it, and its fencing token.
    pub(crate) async fn acquire(self: &Arc<Self>, wanted: WantedLock) -> Result<(LockClaim, u64), LockError> {
        let began = Instant::now();
        let wait = wanted.wait;
        let request = self.validate(wanted)?;
        let waits_until = after(began, wait);
        let tries_until = after(began, wait.max(PATIENCE));
        let mut quarantine_ends = None;
        let result = loop {
            let attempt = self.attempt(request.clone(), waits_until, tries_until).await;
            let now = Instant::now();
            let previous_quarantine = quarantine_ends.take();
            match attempt {
                Ok(Some(held)) => break Ok(held),
                Ok(None) if now < waits_until => {}
                Ok(None) => break Err(LockError::Timeout { waited: wait }),
                // More members may end the quarantine early.
                Err(LockError::Quarantine { remaining }) if now < waits_until => {
                    quarantine_ends = Some(after(now, remaining));
                    sleep_until((now + remaining.min(3 * TICK)).min(waits_until)).await;
                }
                Err(LockError::NoQuorum | LockError::Unconfirmed | LockError::TooFewMembers { .. })
                    if now < tries_until => {}
                // The claim has been withdrawn, so it does not matter whether it took effect.
                Err(LockError::NoQuorum | LockError::Unconfirmed) => {
                    // The deadline cuts the last attempt short, so the group's previous reply is the real cause.
                    break Err(match previous_quarantine {
                        Some(ends) => {
                            LockError::Quarantine { remaining: ends.saturating_duration_since(now) }
                        }
                        None => LockError::NoQuorum,
                    });
                }
                Err(error) => break Err(error),
            }
        };
        self.client.lock().usage.waited_us += u64::try_from(began.elapsed().as_micros()).unwrap_or(0);
        result
    }

    fn validate(
        &self,
        WantedLock { name, owner, is_shared, lease, info, .. }: WantedLock,
    ) -> Result<Acquire, LockError> {
        LockError::check_size("the name", name.key.len(), NAME_BYTES_LIMIT)?;
        LockError::check_size("the candidate's information", info.len(), INFO_BYTES_LIMIT)?;
        let cluster = self.peers.replica.cluster.lock();
        let limit = Duration::from_millis(cluster.lock_settings().declared.lease_limit_ms);
        let lease = lease.unwrap_or(LEASE_DEFAULT.min(limit));
        if !(LEASE_MIN..=limit).contains(&lease) {
            return Err(LockError::InvalidLease { lease, least: LEASE_MIN, limit });
        }
        let lease_ms = lease.as_millis() as u64;
        let quarantine_ms = with_margin(cluster.longest_lease_ms());
        Ok(Acquire { name, owner, is_shared, lease_ms, may_wait: true, info, quarantine_ms })
    }

    /// Makes one claim. Returns `None` if it was not granted in time, or if its lease ended while it waited.
    async fn attempt(
        self: &Arc<Self>,
        request: Acquire,
        waits_until: Instant,
        tries_until: Instant,
    ) -> Result<Option<(LockClaim, u64)>, LockError> {
        let deadline = self.ensure_group(tries_until.min(Instant::now() + PATIENCE)).await?;
        let request = Acquire { may_wait: Instant::now() < waits_until, ..request };
        let (number, outcome) = self.submit(|number| Operation::Acquire(number, request))?;
        let claim = LockClaim { service: self.clone(), number };
        let deadline = match self.outcome(number, outcome, deadline, false).await? {
            Outcome::Held(_) => tries_until.max(deadline),
            Outcome::Waiting => waits_until,
            Outcome::Deadlock(cycle) => return Err(LockError::Deadlock { cycle }),
            Outcome::Upgrade => return Err(LockError::Upgrade),
            Outcome::OwnerWaits => return Err(LockError::OwnerWaits),
            _ => return Ok(None),
        };
        let granted = claim.wait_for(|standing| match standing {
            Standing::Waiting => None,
            Standing::Held { token, .. } => Some(Some(token)),
            Standing::Gone => Some(None),
        });
        let token = self.until(deadline, granted).await.ok().flatten();
        Ok(token.map(|token| (claim, token)))
    }

    /// Keeps a request for grants open at the leader while a caller on this node waits.
    pub(super) async fn poll_loop(self: Arc<Self>) {
        // The generation, and the latest token among its grants.
        let mut known = (0, 0);
        loop {
            while !self.client.lock().has_waiters() {
                self.queued.notified().await;
            }
            let leader = self.find_leader().await;
            let after = if known.0 == leader.group { known.1 } else { 0 };
            if let Ok(Reply::Grants(grants)) = self.call_leader(leader, Ask::Poll { after }).await {
                let mut client = self.client.lock();
                for (number, token) in grants {
                    client.handle_grant(number, token);
                    known = (leader.group, token);
                }
            }
        }
    }
}
