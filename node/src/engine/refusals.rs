//! Tells whether this node refuses its clients' ordinary commands, by running the checks that those commands pass.

use super::Engine;
use crate::replica::error::CacheError;
use crate::replica::state::limits::Shortage;

impl Engine {
    /// Returns the error that a plain write gets from a serving node.
    fn write_refusal(&self) -> Option<CacheError> {
        if !self.is_serving() {
            return None;
        }
        let refusal = self.inner.clock.check().and_then(|()| self.check_memory()).err();
        refusal.or_else(|| self.queue_refusal())
    }

    fn queue_refusal(&self) -> Option<CacheError> {
        let reported = Vec::from_iter(self.inner.limits.shortages.lock().values().flatten().cloned());
        self.full_queues().chain(reported).find_map(|shortage| match shortage {
            Shortage::Queue(namespace) => Some(CacheError::SourceBehind { namespace }),
            Shortage::Memory => None,
        })
    }

    /// Returns whether reads of some slots fail, because neither this node nor a connected one has them.
    pub(crate) fn refuses_reads(&self) -> bool {
        let cluster = self.inner.cluster.lock();
        if !self.is_serving() || !cluster.has_silent_members() {
            return false;
        }
        let serves = cluster.slot_state().serves;
        let is_lost = |slot: &u16| !serves.contains(*slot) && cluster.sources(*slot).0.is_empty();
        cluster.representative_slots().iter().any(is_lost)
    }

    /// Returns the reason why ordinary commands fail here, if they do.
    pub(crate) fn refusal(&self) -> Option<CacheError> {
        self.write_refusal().or_else(|| self.refuses_reads().then_some(CacheError::Unanswered))
    }

    /// Fails if this node refuses commands that other nodes may answer. A load balancer should then prefer those.
    pub(super) fn check_not_worse_than_peers(&self) -> Result<(), CacheError> {
        let clock = &self.inner.clock;
        if let Err(error @ CacheError::ClockFault { .. }) = clock.check()
            && !clock.offs().iter().any(|off| off.faulty && off.node.is_some())
        {
            return Err(error);
        }
        // The nodes of a majority all lack the same slots.
        if self.refuses_reads() && self.check_majority().is_err() {
            Err(CacheError::Unanswered)
        } else {
            Ok(())
        }
    }
}
