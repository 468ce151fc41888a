//! When a [lite node](crate::base::lite) must refuse a request.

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
}
