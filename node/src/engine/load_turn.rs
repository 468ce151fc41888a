//! One caller's turn to load a key from where its value comes from.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Kind, Stamp};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::loading::{Asked, Grant};
use super::{Access, Engine, KEY_BYTES_LIMIT, check_value};
use crate::error::CacheError;
use crate::loads::{Keep, Kept, Known, Lifetime, Outcome, RENEWED_EVERY, Turn, Watching};

/// What came of wanting to load a key.
#[derive(Debug)]
pub(crate) enum Wanted {
    /// It is this caller's turn.
    Loads(Box<LoadTurn>),
    /// The value is here, or another one has loaded it; [`Outcome::Lost`]: ask again.
    Ended(Outcome),
}

/// The leave that a member gave. Goes back if it is dropped before the load has ended.
struct Leave {
    engine: Engine,
    grant: Option<Grant>,
}

impl Leave {
    /// Says what the load came to, also if nobody waits for that to arrive.
    async fn end(mut self, outcome: Outcome, keep: Keep) -> Kept {
        let delivery = match (self.grant.take(), self.engine.loader()) {
            (Some(grant), Ok(loader)) => tokio::spawn(loader.end(grant, outcome, keep)),
            _ => return Kept::No,
        };
        // A panic in it is none of the caller's.
        delivery.await.unwrap_or(Kept::No)
    }
}

impl Drop for Leave {
    fn drop(&mut self) {
        if let (Some(grant), Ok(loader)) = (self.grant.take(), self.engine.loader())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(loader.end(grant, Outcome::Lost, Lifetime::Not.into()));
        }
    }
}

/// The turn of one caller. If it is dropped before it has [ended](Self::end) the next one has it.
pub(crate) struct LoadTurn {
    engine: Engine,
    key: Bytes,
    began: Instant,
    /// Below whatever any member invalidates after that.
    stamp: Stamp,
    /// By when the load must have ended.
    until: Instant,
    /// Among the callers at this node.
    number: Option<u64>,
    /// Among the members of the cluster.
    leave: Option<Leave>,
    /// Says that the load goes on.
    renewal: Option<JoinHandle<()>>,
    /// Has this node keep in mind what the load reads here.
    _watching: Watching,
}

impl Engine {
    /// Waits until this caller may load a key, or another one has. Whoever waits at this node may be told to ask again.
    ///
    /// # Errors
    /// [`CacheError::NotLoading`], and what a read may fail with.
    pub(crate) async fn turn_to_load(&self, key: &Bytes) -> Result<Wanted, CacheError> {
        let within = self.load_within(key)?;
        if key.len() > KEY_BYTES_LIMIT {
            return Err(CacheError::KeyTooLarge { bytes: key.len(), limit: KEY_BYTES_LIMIT });
        }
        let number = match self.want_to_load(key) {
            Turn::Loads(number) => Some(number),
            Turn::Full | Turn::Later(_) => None,
            Turn::Ended(outcome) => return Ok(Wanted::Ended(outcome)),
            Turn::Waits(mut outcome) => {
                let stale = self.stale(key);
                // Whoever asks for all may be gone without a word: look again now and then.
                let patience = stale.as_ref().map_or(RENEWED_EVERY, |(_, patience)| *patience);
                let ended = timeout(patience, outcome.wait_for(Option::is_some)).await;
                let ended = ended.ok().and_then(Result::ok).and_then(|ended| ended.clone());
                let older = || stale.map_or(Outcome::Lost, |(value, _)| Outcome::Stale(value));
                return Ok(Wanted::Ended(self.taken(key, ended.unwrap_or_else(older))));
            }
        };
        let mut turn = LoadTurn::new(self, key, within, number);
        turn.renew();
        // Somebody may have loaded it between the look and the turn.
        let kept = self.prepare([&key[..]], Access::Read, self.level(key, Access::Read)).await?;
        kept.check(key)?;
        // Asked before the read: who asks after a later change does not get what is read here.
        let known = self.asks_knowing(key, number);
        let asked = match self.read(key, |view| view.map(|view| (view.kind(), view.text()))) {
            Some((Kind::String, value)) => Err(Outcome::Value(value.unwrap_or_default())),
            Some(_) => return Err(CacheError::WrongType { wanted: Kind::String }),
            None => self.ask_leave(key, known).await?,
        };
        match asked {
            Err(outcome) => {
                turn.tell(outcome.clone());
                Ok(Wanted::Ended(self.taken(key, outcome)))
            }
            Ok(leave) => {
                turn.leave = leave;
                turn.until = Instant::now() + within;
                turn.renew();
                Ok(Wanted::Loads(Box::new(turn)))
            }
        }
    }

    /// What a reader makes of what others were given: where several owners have to agree it does not take an older value, and asks again.
    fn taken(&self, key: &[u8], outcome: Outcome) -> Outcome {
        let is_refused = matches!(outcome, Outcome::Stale(_)) && !self.takes_stale(key);
        if is_refused { Outcome::Lost } else { outcome }
    }

    /// The turn to load a key anew that has a value, if its time is nearly over and nobody does so yet.
    pub(crate) async fn turn_to_refresh(&self, key: &Bytes) -> Option<Box<LoadTurn>> {
        if !self.is_due_for_refresh(key) {
            return None;
        }
        let within = self.load_within(key).ok()?;
        let Turn::Loads(number) = self.want_to_load(key) else { return None };
        let mut turn = LoadTurn::new(self, key, within, Some(number));
        let known = Known { refreshes: true, ..self.asks_knowing(&turn.key, Some(number)) };
        turn.leave = Some(self.ask_leave(&turn.key, known).await.ok()?.ok()??);
        turn.renew();
        Some(Box::new(turn))
    }

    /// Asks for the leave to load a key, or gives what another one has loaded. If the caller goes away midway, so does its question, and a leave that comes
    /// too late goes back.
    async fn ask_leave(
        &self,
        key: &Bytes,
        known: Known,
    ) -> Result<Result<Option<Leave>, Outcome>, CacheError> {
        let (asker, engine) = (Arc::new(()), self.clone());
        let asking = self.loader()?.ask(key.clone(), known, Arc::downgrade(&asker));
        let (answer, answered) = oneshot::channel();
        tokio::spawn(async move {
            let asked = match asking.await {
                Asked::Load(grant) => Ok(grant.map(|grant| Leave { engine, grant: Some(grant) })),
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
        let (engine, key, began) = (engine.clone(), key.clone(), Instant::now());
        let _watching = engine.inner.shown.watch();
        let stamp = engine.inner.clock.mint_for_now();
        Self {
            engine,
            key,
            began,
            stamp,
            until: began + within,
            number,
            leave: None,
            renewal: None,
            _watching,
        }
    }

    /// When the load began, or a moment before.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// How long the load may still take.
    pub(crate) fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// With what the key is loaded.
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    #[cfg(feature = "redis")]
    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    /// Hands on what the load came to, and gives that with whether it is kept. What is too long to be kept goes to nobody: other nodes could not be told.
    pub(crate) async fn end(mut self, outcome: Outcome, keep: Keep) -> (Outcome, bool) {
        let outcome = match &outcome {
            Outcome::Value(value) => match check_value(value.len()) {
                Ok(()) => outcome,
                Err(error) => Outcome::Failed(error.to_string()),
            },
            _ => outcome,
        };
        self.engine.count_load(&self.key, !matches!(outcome, Outcome::Failed(_)));
        let tags = keep.basis.tags.clone();
        let kept = match self.leave.take() {
            Some(leave) => leave.end(outcome.clone(), keep).await,
            None => Kept::No,
        };
        let is_kept = kept == Kept::Yes;
        // Nobody may have granted the load, or the one that did may not have heard of it.
        let invalidations = self.engine.inner.store.invalidations();
        let is_hidden =
            !tags.is_empty() && invalidations.hides_incoming(&self.key, self.stamp, &tags).is_some();
        let told = match kept {
            Kept::Yes | Kept::No if is_hidden => Outcome::Lost,
            Kept::Invalidated => Outcome::Lost,
            Kept::Stale(value) => Outcome::Stale(value),
            Kept::Yes | Kept::No => outcome.clone(),
        };
        self.tell(told.clone());
        let stands_in = matches!(told, Outcome::Stale(_)) && self.engine.takes_stale(&self.key);
        (if stands_in { told } else { outcome }, is_kept)
    }

    /// Tells the others at this node.
    fn tell(&mut self, outcome: Outcome) {
        if let Some(number) = self.number.take() {
            self.engine.wanted_no_more(number, outcome);
        }
    }

    /// Says that the load goes on, until this is dropped or the time is up.
    fn renew(&mut self) {
        let grant = self.leave.as_ref().and_then(|leave| leave.grant);
        let (engine, number, until) = (self.engine.clone(), self.number, self.until);
        let before = self.renewal.replace(tokio::spawn(async move {
            while Instant::now() < until {
                sleep(RENEWED_EVERY).await;
                number.iter().for_each(|number| engine.still_wanted(*number));
                if let (Some(grant), Ok(loader)) = (grant, engine.loader()) {
                    loader.renew(grant).await;
                }
            }
        }));
        before.iter().for_each(JoinHandle::abort);
    }
}

impl Drop for LoadTurn {
    fn drop(&mut self) {
        self.renewal.iter().for_each(JoinHandle::abort);
        self.tell(Outcome::Lost);
    }
}

impl fmt::Debug for LoadTurn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadTurn").field("key", &self.key).finish_non_exhaustive()
    }
}
