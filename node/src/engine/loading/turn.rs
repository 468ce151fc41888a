//! One caller's turn to load a key from the value's origin.

use std::fmt;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rumour_crdt::{Kind, Stamp};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::engine::{Access, Engine, KEY_BYTES_LIMIT, check_message_value};
use crate::protocols::loading::{Asked, LoadGrant, LoadingService};
use crate::replica::error::CacheError;
use crate::replica::loads::{
    IfBusy, Keep, Kept, Known, Lifetime, LoadDecision, LoadOutcome, RENEW_INTERVAL, WatchGuard,
};

/// The result of a request to load a key.
#[derive(Debug)]
pub(crate) enum LoadAttempt {
    /// It is this caller's turn.
    Loads(Box<LoadTurn>),
    /// The value is cached, or another caller has loaded it. On [`LoadOutcome::Lost`], try again.
    Ended(LoadOutcome),
}

/// A guard for a load lease that a member granted. The lease is returned if the guard is dropped before the
/// load ends.
struct LeaseGuard {
    loading: Arc<LoadingService>,
    key: Bytes,
    grant: Option<LoadGrant>,
}

impl LeaseGuard {
    /// Reports the outcome of the load to the granting member, and waits for its reply unless it becomes suspect.
    /// The report is delivered even if this future is dropped.
    async fn end(mut self, outcome: LoadOutcome, keep: Keep) -> Kept {
        let Some(grant) = self.grant.take() else { return Kept::No };
        let delivery = tokio::spawn(self.loading.clone().end(self.key.clone(), grant, outcome, keep));
        tokio::select! {
            biased;
            // A panic in the delivery task must not propagate to the caller.
            kept = delivery => kept.unwrap_or(Kept::No),
            () = self.loading.granter_suspected(grant) => Kept::No,
        }
    }

    /// Returns the lease with an outcome that is not cached, without waiting for the granting member.
    fn release(&mut self, outcome: LoadOutcome) {
        if let Some(grant) = self.grant.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(self.loading.clone().end(self.key.clone(), grant, outcome, Lifetime::Not.into()));
        }
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        self.release(LoadOutcome::Lost);
    }
}

/// One caller's turn to load a key. If it is dropped before it has [ended](Self::end), the next caller gets
/// the turn.
pub(crate) struct LoadTurn {
    engine: Engine,
    key: Bytes,
    began: Instant,
    /// A stamp that is earlier than any invalidation that a member issues after the load began.
    stamp: Stamp,
    /// The deadline of the load.
    until: Instant,
    /// The number of this turn among the callers on this node.
    number: Option<u64>,
    /// The cluster-wide lease for the load.
    lease: Option<LeaseGuard>,
    /// The task that renews the turn and the lease.
    renewal: Option<JoinHandle<()>>,
    /// A guard that makes this node record which versions the load reads.
    _watching: WatchGuard,
}

impl Engine {
    /// Waits until this caller may load a key, or another caller has loaded it. A caller that waits on this
    /// node may have to try again.
    ///
    /// # Errors
    /// [`CacheError::NotLoading`], or any error of a read.
    pub(crate) async fn turn_to_load(&self, key: &Bytes) -> Result<LoadAttempt, CacheError> {
        self.turn_to_replace(key, None, IfBusy::Wait).await
    }

    /// Like [`turn_to_load`](Self::turn_to_load), but also loads the key if its value is `outdated`.
    pub(crate) async fn turn_to_replace(
        &self,
        key: &Bytes,
        outdated: Option<&Bytes>,
        if_busy: IfBusy,
    ) -> Result<LoadAttempt, CacheError> {
        let within = self.load_within(key)?;
        if key.len() > KEY_BYTES_LIMIT {
            return Err(CacheError::KeyTooLarge { bytes: key.len(), limit: KEY_BYTES_LIMIT });
        }
        let number = match self.register_load(key) {
            LoadDecision::Loads(number) => Some(number),
            LoadDecision::Full | LoadDecision::Later(_) => None,
            LoadDecision::Ended(outcome) => return Ok(LoadAttempt::Ended(outcome)),
            LoadDecision::Waits(_) if if_busy == IfBusy::Return => {
                return Ok(LoadAttempt::Ended(LoadOutcome::Lost));
            }
            LoadDecision::Waits(mut outcome) => {
                let stale = self.stale(key);
                // The caller that acts for all waiters may vanish without notice, so check again
                // periodically.
                let patience = stale.as_ref().map_or(RENEW_INTERVAL, |(_, patience)| *patience);
                let ended = timeout(patience, outcome.wait_for(Option::is_some)).await;
                let ended = ended.ok().and_then(Result::ok).and_then(|ended| ended.clone());
                let older = || stale.map_or(LoadOutcome::Lost, |(value, _)| LoadOutcome::Stale(value));
                return Ok(LoadAttempt::Ended(self.taken(key, ended.unwrap_or_else(older))));
            }
        };
        let mut turn = LoadTurn::new(self, key, within, number);
        turn.renew();
        // Another caller may have loaded the key between the miss and the start of this turn.
        let kept = self.prepare([&key[..]], Access::Read, self.level(key, Access::Read)).await?;
        kept.check(key)?;
        // Do this before the read, so that a caller that arrives after a later change does not get the value
        // read here.
        let known = self.latest_known_write(key, number);
        let asked = match self.read(key, |view| view.map(|view| (view.kind(), view.text()))) {
            Some((Kind::String, Some(value))) if Some(&value) == outdated => {
                match self.request_lease(key, Known { refreshes: true, ..known }, if_busy).await? {
                    // Another member is loading the key, and only an ordinary request waits for its result.
                    Err(LoadOutcome::Lost) => self.request_lease(key, known, if_busy).await?,
                    asked => asked,
                }
            }
            Some((Kind::String, value)) => Err(LoadOutcome::Value(value.unwrap_or_default())),
            Some(_) => return Err(CacheError::WrongType { wanted: Kind::String }),
            None => self.request_lease(key, known, if_busy).await?,
        };
        match asked {
            Err(outcome) => {
                turn.notify_waiters(outcome.clone());
                Ok(LoadAttempt::Ended(self.taken(key, outcome)))
            }
            Ok(lease) => {
                turn.lease = lease;
                turn.until = Instant::now() + within;
                turn.renew();
                Ok(LoadAttempt::Loads(Box::new(turn)))
            }
        }
    }

    /// Adapts a shared outcome to this reader. If several owners must agree, a stale value becomes
    /// `LoadOutcome::Lost`, so that the reader tries again.
    fn taken(&self, key: &[u8], outcome: LoadOutcome) -> LoadOutcome {
        let is_refused = matches!(outcome, LoadOutcome::Stale(_)) && !self.accepts_stale(key);
        if is_refused { LoadOutcome::Lost } else { outcome }
    }

    /// Returns a turn to refresh a key, if its value is close to expiry and no other caller is refreshing it.
    pub(crate) async fn turn_to_refresh(&self, key: &Bytes) -> Option<Box<LoadTurn>> {
        self.begin_refresh(key)?.await
    }

    /// Does the local part of [`turn_to_refresh`](Self::turn_to_refresh). The returned future requests the lease.
    pub(crate) fn begin_refresh(&self, key: &Bytes) -> Option<BoxFuture<'static, Option<Box<LoadTurn>>>> {
        if !self.is_due_for_refresh(key) {
            return None;
        }
        let within = self.load_within(key).ok()?;
        let LoadDecision::Loads(number) = self.register_load(key) else { return None };
        let mut turn = LoadTurn::new(self, key, within, Some(number));
        let known = Known { refreshes: true, ..self.latest_known_write(&turn.key, Some(number)) };
        let leased = async move {
            let asked = turn.engine.request_lease(&turn.key, known, IfBusy::Return).await;
            turn.lease = Some(asked.ok()?.ok()??);
            turn.renew();
            Some(Box::new(turn))
        };
        Some(leased.boxed())
    }

    /// Requests the lease to load a key, or returns the outcome of another caller's load. If this future is
    /// dropped, the request is withdrawn and a lease that arrives late is returned.
    async fn request_lease(
        &self,
        key: &Bytes,
        known: Known,
        if_busy: IfBusy,
    ) -> Result<Result<Option<LeaseGuard>, LoadOutcome>, CacheError> {
        let asker = Arc::new(());
        let loading = self.services().loading.clone();
        let key = key.clone();
        let waiting = Arc::downgrade(&asker);
        let (answer, answered) = oneshot::channel();
        tokio::spawn(async move {
            let asked = loading.ask_to_load(key.clone(), known, if_busy, waiting).await;
            let asked = match asked {
                Asked::Load(grant) => Ok(grant.map(|grant| LeaseGuard { loading, key, grant: Some(grant) })),
                Asked::Ended(outcome) => Err(outcome),
            };
            let _ = answer.send(asked);
        });
        let answered = answered.await.map_err(|_| CacheError::Closed);
        drop(asker);
        answered
    }
}

impl LoadTurn {
    fn new(engine: &Engine, key: &Bytes, within: Duration, number: Option<u64>) -> Self {
        let engine = engine.clone();
        let key = key.clone();
        let began = Instant::now();
        let _watching = engine.inner.loading.shown.watch();
        let stamp = engine.inner.clock.mint_lower_bound();
        Self {
            engine,
            key,
            began,
            stamp,
            until: began + within,
            number,
            lease: None,
            renewal: None,
            _watching,
        }
    }

    /// Returns when the load began, or a moment earlier.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Returns the incarnation that has granted this load. Without one, its value is not cached.
    pub(crate) fn granter(&self) -> Option<u64> {
        Some(self.lease.as_ref()?.grant?.by)
    }

    /// Returns the time until the load's deadline.
    pub(crate) fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Returns the engine handle with which the key is loaded.
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    /// Publishes the outcome of the load. Returns the outcome for this caller, and whether it was cached. An
    /// oversized value becomes a failure for all callers, because it could not be sent to other nodes.
    pub(crate) async fn end(mut self, outcome: LoadOutcome, keep: Keep) -> (LoadOutcome, bool) {
        let outcome = match &outcome {
            LoadOutcome::Value(value) => match check_message_value(value.len()) {
                Ok(()) => outcome,
                Err(error) => LoadOutcome::Failed(error.to_string()),
            },
            _ => outcome,
        };
        self.engine.count_load(&self.key, !matches!(outcome, LoadOutcome::Failed(_)));
        let tags = keep.basis.tags.clone();
        let kept = match self.lease.take() {
            Some(lease) => lease.end(outcome.clone(), keep).await,
            None => Kept::No,
        };
        let is_kept = kept == Kept::Yes;
        // Check for invalidations here too: the load may have had no lease, or the granting member may not
        // have received them.
        let invalidations = self.engine.inner.store.invalidations();
        let is_hidden =
            !tags.is_empty() && invalidations.hides_incoming(&self.key, self.stamp, &tags).is_some();
        let shared_outcome = match kept {
            Kept::Yes | Kept::No if is_hidden => LoadOutcome::Lost,
            Kept::Invalidated => LoadOutcome::Lost,
            Kept::Stale(value) => LoadOutcome::Stale(value),
            Kept::Yes | Kept::No => outcome.clone(),
        };
        self.notify_waiters(shared_outcome.clone());
        let stands_in =
            matches!(shared_outcome, LoadOutcome::Stale(_)) && self.engine.accepts_stale(&self.key);
        (if stands_in { shared_outcome } else { outcome }, is_kept)
    }

    /// Ends a load whose value cannot be stored. It does not count as a failure of the source.
    pub(crate) fn end_unstorable(mut self, problem: &CacheError) {
        self.engine.count_load(&self.key, true);
        let outcome = LoadOutcome::unstorable(problem);
        if let Some(lease) = &mut self.lease {
            lease.release(outcome.clone());
        }
        self.notify_waiters(outcome);
    }

    /// Sends the outcome to the other callers on this node.
    fn notify_waiters(&mut self, outcome: LoadOutcome) {
        let has_result = matches!(outcome, LoadOutcome::Value(_) | LoadOutcome::Nothing);
        if has_result && !self.engine.serves_key(&self.key) {
            // A near copy, or a fetch that began during the load, would show the earlier state.
            self.engine.note_remote_writes(once(&self.key[..]));
        }
        let replica = &self.engine.inner;
        if let Some(number) = self.number.take()
            && let Some(ended) = replica.loading.wanted.end(number, replica.incarnation, None)
        {
            ended.notify_waiters(outcome);
        }
    }

    /// Starts a task that renews the turn and the lease until this turn is dropped or its deadline passes.
    fn renew(&mut self) {
        let grant = self.lease.as_ref().and_then(|lease| lease.grant);
        let engine = self.engine.clone();
        let number = self.number;
        let until = self.until;
        let before = self.renewal.replace(tokio::spawn(async move {
            while Instant::now() < until {
                sleep(RENEW_INTERVAL).await;
                if let Some(number) = number {
                    engine.inner.loading.wanted.renew(number, engine.inner.incarnation, Instant::now());
                }
                if let Some(grant) = grant {
                    engine.services().loading.renew(grant).await;
                }
            }
        }));
        before.iter().for_each(JoinHandle::abort);
    }
}

impl Drop for LoadTurn {
    fn drop(&mut self) {
        self.renewal.iter().for_each(JoinHandle::abort);
        self.notify_waiters(LoadOutcome::Lost);
    }
}

impl fmt::Debug for LoadTurn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadTurn").field("key", &self.key).finish_non_exhaustive()
    }
}
