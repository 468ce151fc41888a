//! The foreign copies of a [lite node](crate::base::lite).
//!
//! The owners stop keeping tombstones for such a node when it disconnects, so no write may outlast the link that was
//! to deliver it. Each answered write has reached an owner, which relays it to the others.

use super::Replica;
use super::limits::Shortage;
use crate::base::lite::is_lite;

impl Replica {
    /// Returns whether this node owns nothing and has no vote.
    #[inline]
    pub(crate) fn is_lite(&self) -> bool {
        is_lite(self.incarnation)
    }

    /// Returns whether this is a lite node without a link to any holder of a key. It must then not answer for the key.
    #[inline]
    pub(crate) fn is_cut_off_from(&self, key: &[u8]) -> bool {
        self.is_lite() && self.fanout.linked(key).is_empty()
    }

    /// Returns whether this is a lite node to which an owner has reported this shortage.
    #[inline]
    pub(crate) fn owner_reports(&self, shortage: &Shortage) -> bool {
        self.is_lite() && self.is_shortage_reported(shortage)
    }

    #[inline(never)]
    fn is_shortage_reported(&self, shortage: &Shortage) -> bool {
        self.limits.shortages.lock().values().any(|reported| reported.contains(shortage))
    }

    /// Drops the logs of disconnected owners, and the copies that only they lack. Unlike other nodes, a lite node never
    /// offers a copy again.
    pub(super) fn drop_undelivered(&self) {
        self.with_all_stored(|| {
            if self.fanout.clear_unlinked(|| self.clock.latest()) {
                self.store.note_undelivered(self.clock.minted());
            }
        });
        self.departing.lock().forget_unsent();

        let (copies, _) = self.store.foreign_copies(0, usize::MAX);
        for key in copies {
            if self.is_cut_off_from(&key) {
                self.store.discard_foreign(&key);
            } else if !self.store.is_pinned(&key) {
                self.release(&key, None);
            }
        }
    }
}
