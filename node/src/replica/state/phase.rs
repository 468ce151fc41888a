//! The lifecycle phase of a node.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use crate::cluster::gossip::MemberState;
use crate::replica::error::CacheError;

/// The node's phase: joining, serving or closed. It is atomic so that the ports can read it without a lock.
#[derive(Debug, Default)]
pub(crate) struct Phase {
    state: AtomicU8,
    /// Whether this node has caught up for the first time, and still awaits the purges that follow in a full cluster.
    pub(crate) awaits_purges: AtomicBool,
    /// Whether this node withholds its readiness while it awaits the purges after its first catch-up.
    pub(crate) is_settling: AtomicBool,
}

impl Phase {
    const JOINING: u8 = 0;
    const SERVING: u8 = 1;
    const CLOSED: u8 = 2;

    pub(crate) fn serve(&self) {
        // A node that was closed while it joined stays closed.
        let _ =
            self.state.compare_exchange(Self::JOINING, Self::SERVING, Ordering::AcqRel, Ordering::Acquire);
    }

    pub(crate) fn close(&self) {
        self.state.store(Self::CLOSED, Ordering::Release);
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.state.load(Ordering::Acquire) == Self::SERVING
    }

    /// Returns the node's own state as its users see it.
    pub(crate) fn state(&self) -> MemberState {
        match self.state.load(Ordering::Acquire) {
            Self::JOINING => MemberState::Joining,
            Self::SERVING => MemberState::Healthy,
            _ => MemberState::Leaving,
        }
    }

    pub(crate) fn check(&self) -> Result<(), CacheError> {
        match self.state.load(Ordering::Acquire) {
            Self::SERVING => Ok(()),
            Self::JOINING => Err(CacheError::Joining),
            _ => Err(CacheError::Closed),
        }
    }
}
