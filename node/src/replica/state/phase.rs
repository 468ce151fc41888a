//! The lifecycle phase of a node.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::cluster::gossip::MemberState;
use crate::replica::error::CacheError;

/// The node's phase: joining, serving or closed. It is atomic so that the ports can read it without a lock.
#[derive(Debug, Default)]
pub(crate) struct Phase(AtomicU8);

impl Phase {
    const JOINING: u8 = 0;
    const SERVING: u8 = 1;
    const CLOSED: u8 = 2;

    pub(crate) fn serve(&self) {
        // A node that was closed while it joined stays closed.
        let _ = self.0.compare_exchange(Self::JOINING, Self::SERVING, Ordering::AcqRel, Ordering::Acquire);
    }

    pub(crate) fn close(&self) {
        self.0.store(Self::CLOSED, Ordering::Release);
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.0.load(Ordering::Acquire) == Self::SERVING
    }

    /// Returns the node's own state as its users see it.
    pub(crate) fn state(&self) -> MemberState {
        match self.0.load(Ordering::Acquire) {
            Self::JOINING => MemberState::Joining,
            Self::SERVING => MemberState::Healthy,
            _ => MemberState::Leaving,
        }
    }

    pub(crate) fn check(&self) -> Result<(), CacheError> {
        match self.0.load(Ordering::Acquire) {
            Self::SERVING => Ok(()),
            Self::JOINING => Err(CacheError::Joining),
            _ => Err(CacheError::Closed),
        }
    }
}
