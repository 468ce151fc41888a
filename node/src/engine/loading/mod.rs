//! A caller's view of loading: who else loads a key on this node, and which stale value may stand in.

pub(super) mod read_through;
#[cfg(feature = "tower")]
pub(super) mod solo;
pub(super) mod source_writes;
pub(super) mod turn;

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Entry, Stamp};
use tokio::time::{Instant, sleep};

use super::{Access, Engine};
use crate::base::consistency::Consistency;
use crate::replica::LATEST;
use crate::replica::error::CacheError;
use crate::replica::loads::{Known, LoadDecision, LoadStart, StaleUse};
use crate::replica::namespace::Counted;

impl Engine {
    /// Returns the maximum duration of a load of `key`.
    ///
    /// # Errors
    /// [`CacheError::NotLoading`] if the key's namespace does not enable loading.
    pub(crate) fn load_within(&self, key: &[u8]) -> Result<Duration, CacheError> {
        let namespaces = &self.inner.namespaces;
        let within = namespaces.now().loading(key).within;
        within.ok_or_else(|| CacheError::NotLoading { namespace: namespaces.now().of(key).to_string() })
    }

    /// Registers a local caller that wants to load `key`. One caller requests the lease for all callers on
    /// this node.
    pub(crate) fn register_load(&self, key: &Bytes) -> LoadDecision {
        // The latest known write is filled in later. The `LATEST` placeholder ensures that nothing is missed
        // until then.
        let begin = || Ok((LoadStart { after: LATEST, stamp: None }, ()));
        self.inner.loading.wanted.ask(
            key,
            self.inner.incarnation,
            Known::of(Stamp::ZERO),
            Instant::now(),
            begin,
        )
    }

    /// Returns the latest write of `key` that this node knows, for a lease request. Callers that arrive after
    /// a later write do not wait for this load.
    pub(crate) fn latest_known_write(&self, key: &[u8], number: Option<u64>) -> Known {
        let newest = || self.inner.newest(key);
        let write =
            number.map_or_else(newest, |number| self.inner.loading.wanted.set_latest_write(number, newest));
        let is_own = write.actor.get() == self.inner.incarnation
            || !self.serves_key(key) && self.forwarding().may_have_forwarded(key, write);
        let ago = Duration::from_millis(self.inner.clock.now_ms().saturating_sub(write.time.millis()));
        let changed = Instant::now().checked_sub(ago).filter(|_| is_own);
        let stale = if self.accepts_stale(key) { StaleUse::Later } else { StaleUse::Never };
        Known { changed, stale, ..Known::of(write) }
    }

    /// Returns whether a reader accepts a stale value. Reads that need several owners to agree never do.
    pub(super) fn accepts_stale(&self, key: &[u8]) -> bool {
        self.inner.namespaces.now().loading(key).stale_for.is_some()
            && self.level(key, Access::Read) == Consistency::One
    }

    /// Returns this node's stale value for `key`, and how long a caller waits for a fresh value before using
    /// the stale one.
    pub(crate) fn stale(&self, key: &[u8]) -> Option<(Bytes, Duration)> {
        if !self.accepts_stale(key) {
            return None;
        }
        let value = self.inner.loader().stale_value(key, self.inner.newest(key))?;
        Some((value, self.inner.namespaces.now().loading(key).stale_wait))
    }

    /// Waits until a reader that `began` then may use a stale value, and returns that of this node or of an owner.
    pub(crate) async fn await_stale(&self, key: &Bytes, began: Instant) -> Option<Bytes> {
        if !self.accepts_stale(key) {
            return None;
        }
        let left = self.inner.namespaces.now().loading(key).stale_wait.saturating_sub(began.elapsed());
        if !left.is_zero() {
            sleep(left).await;
        }
        match self.stale(key) {
            Some((value, _)) => Some(value),
            None => self.services().loading.fetch_stale(key).await,
        }
    }

    /// Returns whether a key's value is close enough to expiry to be refreshed.
    pub(crate) fn is_due_for_refresh(&self, key: &[u8]) -> bool {
        let Some(share) = self.inner.namespaces.now().loading(key).refresh_from else { return false };
        let now_ms = self.now_ms();
        let is_due = |entry: &Entry| {
            let written_ms = entry.newest().time.millis();
            let ends_at_ms = entry.expiry().at_ms?;
            let passed = now_ms.saturating_sub(written_ms) as f64;
            Some(passed >= share * ends_at_ms.saturating_sub(written_ms) as f64)
        };
        self.inner.store.peek(key, now_ms, is_due).flatten().unwrap_or(false)
    }

    /// Counts a read that returned a stale value.
    pub(crate) fn count_stale(&self, key: &[u8]) {
        self.inner.namespaces.now().count(key, Counted::Stale);
    }

    /// Counts a finished load. `is_well` says whether it succeeded.
    pub(crate) fn count_load(&self, key: &[u8], is_well: bool) {
        self.inner.namespaces.now().count(key, Counted::Load);
        if !is_well {
            self.inner.namespaces.now().count(key, Counted::LoadError);
        }
    }
}
