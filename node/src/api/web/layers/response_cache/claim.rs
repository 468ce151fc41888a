//! The right to store the result of one call of the handler.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::stored::{Marker, UNSHARED};
use crate::engine::{Engine, LoadTurn, SoloLoad};
use crate::replica::loads::{Keep, Lifetime, LoadOutcome};
use crate::replica::store::invalidations::Basis;

/// How long requests for a URL do not wait for each other after its response could not be shared.
const MARKER_MS: u64 = 120_000;
/// How long a client waits for its response to reach the replica that coordinates the load.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Begins before the handler is called, so that a purge during the call wins. If it is dropped, one of the waiting
/// requests calls the handler instead.
pub(super) struct Claim {
    engine: Engine,
    key: Bytes,
    /// The turn for which concurrent requests wait, if this request has it.
    turn: Option<Box<LoadTurn>>,
    /// Stores the result if there is no turn, or no longer.
    solo: SoloLoad,
    /// The marker that the key held when the call began.
    marker: Option<Marker>,
    deadline: Instant,
}

impl Claim {
    /// Returns `None` if the key's namespace does not allow loading.
    pub(super) async fn begin(
        engine: &Engine,
        key: Bytes,
        turn: Option<Box<LoadTurn>>,
        marker: Option<Marker>,
    ) -> Option<Self> {
        let deadline = Instant::now() + engine.load_within(&key).ok()?;
        let solo = engine.begin_solo_load(&key).await;
        Some(Self { engine: engine.clone(), key, turn, solo, marker, deadline })
    }

    /// Returns the time by which the response must be complete.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Lets the waiting requests call the handler themselves. The result can still be stored.
    pub(super) fn release_waiters(&mut self) {
        self.end_turn(Bytes::from_static(UNSHARED), Lifetime::Not.into());
    }

    /// Stores a response until `until_ms`, and sends it to the waiting requests.
    pub(super) async fn store(mut self, response: Bytes, basis: Basis, until_ms: u64) {
        let left_ms = until_ms.saturating_sub(self.engine.date_ms());
        let is_kept = left_ms > 0 && self.engine.admits_load(&self.key, response.len());
        let lifetime = if is_kept { Lifetime::Millis(left_ms) } else { Lifetime::Not };
        let keep = Keep { lifetime, basis };
        match self.end_turn(response.clone(), keep.clone()) {
            Some(delivery) => _ = timeout(DELIVERY_TIMEOUT, delivery).await,
            None => self.solo.end(&response, keep),
        }
    }

    /// Records that the response could not be shared. The marker has no tags, so it outlasts purges of its URL.
    pub(super) async fn mark_unshared(self) {
        let now_ms = self.engine.date_ms();
        if self.marker.is_none_or(|marker| now_ms.saturating_sub(marker.written_ms) > MARKER_MS / 2) {
            self.store(Marker { written_ms: now_ms }.encode(), Basis::default(), now_ms + MARKER_MS).await;
        }
    }

    fn end_turn(&mut self, value: Bytes, keep: Keep) -> Option<JoinHandle<(LoadOutcome, bool)>> {
        self.turn.take().map(|turn| tokio::spawn(turn.end(LoadOutcome::Value(value), keep)))
    }
}
