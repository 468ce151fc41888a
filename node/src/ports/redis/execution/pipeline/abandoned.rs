//! Keeps requests from running after their client may have given up on them and continued at another node.
//!
//! A closed socket alone does not mean that its client has given up: it may send requests and close at once.

use super::Pipeline;

/// The delays that a connection has been exposed to.
#[derive(Debug, Default)]
pub(super) struct Delays {
    /// The end of the node's latest pause before the connection was opened. `None` if pauses do not close it.
    resumed_ms: Option<u64>,
    /// Whether the requests that have been received have waited through a handover.
    pub(super) has_awaited_handover: bool,
}

impl Pipeline {
    /// Makes any pause after the one that ended at `resumed_ms` close the connection.
    pub(crate) fn close_on_pause_after(&mut self, resumed_ms: u64) {
        self.delays.resumed_ms = Some(resumed_ms);
    }

    /// Ends the connection before its next request if the node has been paused.
    #[inline]
    pub(super) fn close_if_paused(&mut self) {
        let session = &mut self.executor.session;
        if self.delays.resumed_ms.is_some_and(|known_ms| session.engine.routing().resumed_ms() > known_ms) {
            session.closing = true;
        }
    }

    /// Records that the held requests have had to wait for a primary.
    pub(super) fn note_handover(&mut self, slot: u16) {
        self.delays.has_awaited_handover |= !self.executor.session.engine.routing().is_routine_wait(slot);
    }

    /// Ends the connection before its next request if the client has left during a handover.
    pub(super) fn close_if_abandoned(&mut self, is_gone: impl Fn() -> bool) {
        if self.delays.has_awaited_handover && is_gone() {
            self.executor.session.closing = true;
        }
    }
}
