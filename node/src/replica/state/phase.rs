//! The lifecycle phase of a node.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use crate::cluster::gossip::MemberState;
use crate::replica::error::CacheError;

/// The node's phase: joining, serving or closed. It is atomic so that the ports can read it without a lock.
#[derive(Debug, Default)]
pub(crate) struct Phase {
    state: AtomicU8,
    /// Whether this node may still start from a snapshot.
    is_start_open: AtomicBool,
    /// Whether this node has caught up for the first time, and still awaits the purges that follow in a full cluster.
    pub(crate) awaits_purges: AtomicBool,
    /// Whether this node withholds its readiness while it awaits the purges after its first catch-up.
    pub(crate) is_settling: AtomicBool,
}

impl Phase {
    const JOINING: u8 = 0;
    const SERVING: u8 = 1;
    const CLOSED: u8 = 2;
    /// The node is still joining, and none of its seeds has led to a cluster.
    const WAITING: u8 = 3;

    pub(crate) fn serve(&self) {
        self.advance_to(Self::SERVING);
    }

    pub(crate) fn is_start_open(&self) -> bool {
        self.is_start_open.load(Ordering::SeqCst)
    }

    pub(crate) fn set_start_open(&self, is_open: bool) {
        self.is_start_open.store(is_open, Ordering::SeqCst);
    }

    pub(crate) fn wait_for_cluster(&self) {
        self.advance_to(Self::WAITING);
    }

    fn advance_to(&self, next: u8) {
        // A node that was closed while it joined stays closed.
        let unless_closed = |state| (state != Self::CLOSED).then_some(next);
        let _ = self.state.try_update(Ordering::AcqRel, Ordering::Acquire, unless_closed);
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
            Self::JOINING | Self::WAITING => MemberState::Joining,
            Self::SERVING => MemberState::Healthy,
            _ => MemberState::Leaving,
        }
    }

    pub(crate) fn check(&self) -> Result<(), CacheError> {
        match self.state.load(Ordering::Acquire) {
            Self::SERVING => Ok(()),
            Self::JOINING => Err(CacheError::Joining),
            Self::WAITING => Err(CacheError::NoCluster),
            _ => Err(CacheError::Closed),
        }
    }
}
