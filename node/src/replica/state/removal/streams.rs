//! The time through which this node has merged all of a peer's writes, as the peer's frames state it.
//!
//! A frame speaks only for the writer's current *runs* of slots. Whether this node has the writes before a run is
//! known from the merged writes.

use std::pin::pin;

use rumour_crdt::{ActorId, Hlc};
use serde::{Deserialize, Serialize};

use super::Remover;
use crate::replica::progress::evidence::DirectAccess;

/// A time through which a writer has logged every write of some runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoggedTime {
    pub(crate) runs_version: u64,
    pub(crate) until: Hlc,
}

impl Remover<'_> {
    /// Records that this node has merged all that `writer` had logged at some time.
    pub(crate) fn note_merged(&self, writer: ActorId, logged: LoggedTime) {
        self.removals.state.lock().logged.insert(writer, logged);
        self.removals.merged_more.notify_waiters();
    }

    /// Returns a time through which this node has merged or discarded every write of `writer` to a slot, or zero if it
    /// knows none. It does not cover loads and writes through a source, which are stamped before they are stored.
    pub(crate) fn merged_through(&self, writer: ActorId, slot: u16) -> Hlc {
        let state = self.removals.state.lock();
        let known = state.logged.get(&writer).filter(|logged| {
            let runs = state.reports.get(&writer).and_then(|report| report.runs_at(logged.runs_version));
            let start = runs.and_then(|runs| state.coverage.run_start(writer, runs, slot));
            start.is_some_and(|start| self.replica.progress().merged().contains_first(slot, writer, start))
        });
        known.map_or(Hlc::ZERO, |logged| logged.until)
    }

    /// Returns a time through which this node has merged what `writer` has logged for it, or zero if it knows none.
    pub(crate) fn log_merged_through(&self, writer: ActorId) -> Hlc {
        self.removals.state.lock().logged.get(&writer).map_or(Hlc::ZERO, |logged| logged.until)
    }

    /// Waits until [`merged_through`](Self::merged_through) reaches `time`, which may never happen.
    pub(crate) async fn await_merged(&self, writer: ActorId, slot: u16, time: Hlc) {
        loop {
            let mut changed = pin!(self.removals.merged_more.notified());
            // Register before checking, so that no notification is missed.
            changed.as_mut().enable();
            if self.merged_through(writer, slot) >= time {
                return;
            }
            changed.await;
        }
    }
}
