//! The task that turns invalidated values into tombstones.
//!
//! Reads hide those values immediately, so this task only reclaims memory and notifies clients that cache
//! copies. Tags are looked up in an index right away. Prefixes and patterns need a rate-limited pass over the
//! store, which handles all that were pending when it began.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use crate::base::fault_points::FaultPoint;
use crate::base::worker;
use crate::replica::Replica;
use crate::replica::loads::stale_values::SWEEP_BATCH;
use crate::replica::store::invalidations::{Scope, ScopeFilter, SweepPace, SweepWork, Throttle};
use crate::replica::tracking::Cause;

/// Number of records tested before yielding.
const RECORDS_PER_STEP: u64 = 1_000;

pub(crate) struct Sweeper {
    replica: Arc<Replica>,
    pace: SweepPace,
    /// Tags that are invalidated in quick succession are swept together, because each batch locks every shard once.
    throttle: Throttle,
    /// The numbers of the last invalidations whose tags were swept, and whose keys were announced to listeners.
    tags_swept: u64,
    announced: u64,
}

impl Sweeper {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let now = Instant::now();
        Self { replica, pace: SweepPace::new(now), throttle: Throttle::new(now), tags_swept: 0, announced: 0 }
    }

    pub(crate) async fn run(mut self) {
        let replica = Arc::clone(&self.replica);
        loop {
            // The future receives notifications from the moment it is created.
            let invalidated = replica.invalidated.notified();
            if replica.store.invalidations().pending().is_none() {
                invalidated.await;
            }
            self.await_batch().await;
            replica.store.fault_points().delay(FaultPoint::Sweep).await;
            if let Some((number, hold)) = replica.begin_sweep() {
                self.pass(number).await;
                drop(hold);
            }
        }
    }

    async fn await_batch(&mut self) {
        while let Err(until) = self.throttle.take(Instant::now()) {
            sleep_until(until).await;
        }
    }

    /// Reclaims everything that the invalidations up to this number hide.
    async fn pass(&mut self, number: u64) {
        let replica = Arc::clone(&self.replica);
        let store = &replica.store;
        let invalidations = replica.store.invalidations();
        self.sweep_tags().await;

        let mut next = invalidations.has_unswept_keys().then_some(0);
        let records = next.map_or(0, |_| store.len() + store.tombstones()) as u64;
        let filter = ScopeFilter::new(&invalidations.unswept_keys_after(0).0);
        while next.is_some() {
            let mut work = SweepWork::default();
            while let Some(from) = next.filter(|_| work.looked < RECORDS_PER_STEP) {
                next = store.sweep(from, &filter, replica.clock.due_ms(), &mut work);
            }
            self.pay(work, records).await;
        }

        let mut from = Bytes::new();
        while let Some(next) = replica.loader().sweep_stale(&from) {
            from = next;
            self.pay(SweepWork { looked: SWEEP_BATCH as u64, reclaimed: 0 }, records).await;
        }
        invalidations.swept(number, replica.clock.send_time());
    }

    /// Waits as long as the rate limit requires. Meanwhile it sweeps tags and notifies listeners, so that
    /// neither waits for the pass.
    async fn pay(&mut self, work: SweepWork, records: u64) {
        let replica = Arc::clone(&self.replica);
        worker::yield_between_steps().await;
        self.sweep_tags().await;
        let Some(until) = self.pace.charge(work, records, Instant::now()) else { return };
        while Instant::now() < until && !replica.store.invalidations().is_sweep_urgent() {
            let invalidated = replica.invalidated.notified();
            self.sweep_tags().await;
            self.announce().await;
            tokio::select! {
                biased;
                () = sleep_until(until) => {}
                () = invalidated => self.await_batch().await,
            }
        }
        if Instant::now() < until {
            self.pace = SweepPace::new(Instant::now());
        }
    }

    async fn sweep_tags(&mut self) {
        let store = &self.replica.store;
        let clock = &self.replica.clock;
        let (batch, number) = store.invalidations().after(self.tags_swept, usize::MAX);
        if number == self.tags_swept {
            return;
        }
        store.wait_for_pending_changes();
        for invalidation in batch {
            let Scope::Tag(tag) = invalidation.scope else { continue };
            let mut after = None;
            while let Some(next) = store.sweep_tag(tag, after, clock.due_ms()) {
                after = Some(next);
                worker::yield_between_steps().await;
            }
            tokio::task::consume_budget().await;
        }
        self.tags_swept = number;
        store.invalidations().tags_swept(number, clock.send_time());
    }

    /// Notifies the clients that cache keys covered by the pending prefixes and patterns.
    async fn announce(&mut self) {
        let invalidations = self.replica.store.invalidations();
        let (scopes, number) = invalidations.unswept_keys_after(self.announced);
        self.announced = number;
        for scope in scopes {
            worker::occupy(|| {
                let reason = self.replica.reason(Cause::Invalidated);
                self.replica
                    .tracked
                    .may_have_changed(scope.literal_prefix(), reason, |key| scope.covers(key));
            });
            tokio::task::consume_budget().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;
    use crate::engine::testing::engine_at;
    use crate::engine::{Engine, SetOptions, beginning, matching, tagged, tags_of};
    use crate::replica::tracking::{Changed, Inbox};

    const SOON: Duration = Duration::from_millis(20);

    /// Starts a sweeper that has used up its allowance, so that its next pass has to wait.
    async fn busy_node() -> (Arc<Replica>, Engine) {
        let state = engine_at(1, 1_000_000);
        let engine = state.engine();
        tokio::spawn(Sweeper::new(state.clone()).run());
        for _ in 0..10 {
            engine.invalidate(beginning("unused:".into()).unwrap(), false).await.unwrap();
            sleep(SOON).await;
        }
        (state, engine)
    }

    #[tokio::test(start_paused = true)]
    async fn tags_are_reclaimed_at_once_while_a_pass_for_a_prefix_waits() {
        let (state, engine) = busy_node().await;
        let basis = engine.basis(b"", tags_of(["t"]).unwrap(), [], None).unwrap();
        for number in 0..1_000 {
            let key = format!("tagged:{number}");
            engine.set_with_dependencies(key.as_bytes(), "v".into(), SetOptions::default(), &basis).unwrap();
        }
        engine.set_plain(b"user:1", "v");
        engine.invalidate(beginning("user:".into()).unwrap(), false).await.unwrap();
        engine.invalidate(tagged(b"t").unwrap(), false).await.unwrap();

        sleep(SOON).await;
        assert_eq!(engine.len(), 1, "only the key with the prefix is left");
        sleep(Duration::from_secs(2)).await;
        assert_eq!(engine.len(), 0);
        assert!(state.begin_sweep().is_none() && state.unswept.lock().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn listeners_and_readers_do_not_wait_for_the_pass() {
        let (state, engine) = busy_node().await;
        let inboxes: [Arc<Inbox>; 4] = Default::default();
        let prefixes = [vec![], vec!["us".into()], vec!["page:".into()], vec!["us".into()]];
        let listen = |at: usize| {
            state.tracked.listen(inboxes[at].clone(), false, Some([0, 0, 0, 3][at]), prefixes[at].clone())
        };
        let keys = [&b"user:1:feed"[..], b"user:1:name"];
        keys.iter().for_each(|key| engine.set_plain(key, "v"));
        let listeners = [0, 1, 2, 3].map(listen);
        keys.iter().for_each(|key| listeners[0].track(key));

        engine.invalidate(matching("user:*:feed".into()).unwrap(), false).await.unwrap();
        sleep(SOON).await;

        assert_eq!(engine.len(), 2, "the pass has not reached the key");
        let notices =
            [Some(Changed::Keys(vec!["user:1:feed".into()])), Some(Changed::Everything), None, None];
        assert_eq!(inboxes.each_ref().map(|inbox| inbox.take()), notices);
        assert_eq!(keys.map(|key| engine.exists(key)), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn many_patterns_soft_prefix_or_flush_make_sweep_urgent() {
        let patterns = (0..4).map(|number| matching(format!("*:{number}").into()).unwrap()).collect();
        let prefix = |prefix: &'static [u8]| vec![Scope::Prefix(prefix.into())];
        for (scopes, is_soft) in
            [(patterns, false), (prefix(b"user:"), true), (prefix(b"\xffdb\xff\x03"), false)]
        {
            let (state, engine) = busy_node().await;
            for scope in scopes {
                engine.invalidate(scope, is_soft).await.unwrap();
            }
            sleep(SOON).await;
            assert!(!state.store.invalidations().is_unswept());
        }
    }
}
