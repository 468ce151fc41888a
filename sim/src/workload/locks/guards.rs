//! A client that takes locks through the Rust API.

use rumour::locks::{Guard, LockRequest};

use super::Context;
use crate::check::locks::Grant;
use crate::harness::prelude::*;

/// The prefix of the locks that no owner re-enters.
pub(super) const PLAIN_PREFIX: &str = "plain-";
const ELECTION: Bytes = Bytes::from_static(b"election");

pub(super) struct Locker {
    pub(super) context: Context,
    pub(super) rng: SmallRng,
}

impl Locker {
    pub(super) async fn work(mut self) {
        loop {
            let (cache, owner) = (self.context.next_cache(&mut self.rng, 300).await, self.context.unique());
            let [first, second] =
                [(); 2].map(|()| Bytes::from(format!("{PLAIN_PREFIX}{}", self.rng.random_range(0..2))));
            let (request, names, is_shared) = match self.rng.random_range(0..10) {
                0..3 => (cache.lock(first.clone()), vec![first], false),
                3..5 => (cache.read_lock(first.clone()), vec![first], true),
                5 => (cache.lock_all([first.clone(), second.clone()]), vec![first, second], false),
                6 => (cache.elect(ELECTION, owner.to_string()), vec![ELECTION], false),
                _ => {
                    self.take_two(&cache, owner).await;
                    continue;
                }
            };
            // Some requests are dropped while they wait, or just as they are granted.
            let patience_ms =
                if self.rng.random_ratio(1, 5) { self.rng.random_range(0..300) } else { 60_000 };
            let granted =
                timeout(Duration::from_millis(patience_ms), self.acquire(request, &names, owner, is_shared))
                    .await;
            let Ok(Ok(guard)) = granted else { continue };
            if names == [ELECTION] {
                self.check_leader(&cache, &guard).await;
            }
            self.hold(&guard).await;
            if self.rng.random() {
                self.release(guard).await;
            }
        }
    }

    async fn acquire(
        &mut self,
        request: LockRequest,
        names: &[Bytes],
        owner: u64,
        is_shared: bool,
    ) -> Result<Arc<Guard>, LockError> {
        let lease = LEASE_LIMIT.mul_f64(self.rng.random_range(0.1..=1.0));
        let guard = Arc::new(request.lease(lease).wait(self.rng.millis(0..8_000)).await?);
        let mut records = self.context.records.lock();
        records.tally.grants += 1;
        for name in names {
            let grant = Grant { owner, is_shared, token: Some(guard.fence()), validity: (&guard).into() };
            self.context.check(records.model.grant(name, grant));
        }
        Ok(guard)
    }

    /// Holds a guard briefly, and sometimes for longer than its lease.
    async fn hold(&mut self, guard: &Guard) {
        let longest_ms = if self.rng.random_ratio(1, 12) { 8_000 } else { 200 };
        if timeout(self.rng.millis(0..longest_ms), guard.lost()).await.is_ok() {
            self.context.records.lock().tally.lost += 1;
        }
    }

    /// Returns whether the group has confirmed the release.
    async fn release(&self, guard: Arc<Guard>) -> bool {
        let Some(guard) = Arc::into_inner(guard) else { return false };
        guard.release().await.is_ok()
    }

    async fn check_leader(&self, cache: &Cache, guard: &Guard) {
        let era = cache.engine().lock_era();
        let Ok(leader) = cache.leader(ELECTION).await else { return };
        // After an incomplete recovery, the quarantine protects a guard that the group no longer knows.
        let is_forgotten = leader.is_none()
            && (era != cache.engine().lock_era() || era.is_some_and(|(_, losses)| losses > 0));
        if guard.is_held()
            && !is_forgotten
            && leader.as_ref().map(|leader| leader.fence) != Some(guard.fence())
        {
            self.context.cluster.violation(
                "the holder of an election is its leader",
                format!("{leader:?} and not {guard:?}"),
            );
        }
    }

    /// Takes two locks in any order through one owner, which may re-enter the first or deadlock.
    async fn take_two(&mut self, cache: &Cache, number: u64) {
        let [first, second] = [(); 2].map(|()| Bytes::from(format!("owned-{}", self.rng.random_range(0..3))));
        let owner = cache.lock_owner();
        let Ok(outer) =
            self.acquire(owner.lock(first.clone()), std::slice::from_ref(&first), number, false).await
        else {
            return;
        };
        sleep(self.rng.millis(0..500)).await;
        let (wait, began) =
            (self.context.records.lock().model.begin_wait(number, &first, &second), Instant::now());
        match self.acquire(owner.lock(second.clone()), std::slice::from_ref(&second), number, false).await {
            Ok(inner) if first == second && outer.is_held() && inner.fence() != outer.fence() => {
                let detail = format!("{inner:?} within {outer:?}");
                self.context.cluster.violation("re-entry keeps its token", detail);
            }
            Ok(inner) => self.hold(&inner).await,
            Err(LockError::Deadlock { cycle }) => {
                let mut records = self.context.records.lock();
                records.tally.deadlocks += 1;
                self.context.check(records.model.deadlock(wait, began, &cycle));
            }
            Err(_) => {}
        }
        if self.release(outer).await {
            self.context.records.lock().model.end_wait(wait);
        }
    }
}
