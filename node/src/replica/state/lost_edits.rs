//! Recognises the conflicts in which an edit of a string lost its change, or undid another one.

use rumour_crdt::{Conflict, Merged, Side, Written};

use super::Replica;

impl Replica {
    /// Returns whether a merge chose between this node's edit of a string and a concurrent value.
    ///
    /// An edit that wins counts too. The other writer may never see the conflict, because it can receive the
    /// merged state, which already covers its write.
    pub(super) fn is_edit_conflict(&self, key: &[u8], merged: &Merged) -> bool {
        let [Conflict { element: None, losing, winning }] = &merged.described[..] else { return false };
        let is_value = |side: &Side| matches!(side.written, Written::Value(_));
        if !is_value(losing) || !is_value(winning) {
            return false;
        }
        self.store.is_own_edit(key, winning.stamp)
            || self.store.is_own_edit(key, losing.stamp) && !self.sets_blindly(key, winning.stamp.actor)
    }
}
