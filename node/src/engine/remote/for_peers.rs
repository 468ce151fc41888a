//! What an owner needs in order to execute the short commands of other nodes.

use std::time::Duration;

use crate::engine::{Engine, Intent, PinGuard};
use crate::protocols::forwarding::UPDATE_WAIT_LIMIT;

impl Engine {
    /// Returns whether this node holds the complete state of a key, and can serve a read of it.
    pub(crate) fn has_full_state(&self, key: &[u8], intent: Intent) -> bool {
        self.inner.store.serves(key) && !self.lacks(key, intent.search())
    }

    /// Returns whether a recall that returned `pins` has found all that the owners hold of an owned key.
    pub(crate) fn is_recalled(&self, key: &[u8], pins: &PinGuard) -> bool {
        self.serves_key(key) && self.inner.store.is_pinned(key) && pins.has_pins() && pins.check(key).is_ok()
    }

    /// Returns how long updates from the incarnation `sender` may wait here before it takes this node for silent.
    pub(crate) fn forwarding_patience(&self, sender: u64) -> Duration {
        let rtt = self.services().peers.by_incarnation(sender).map(|peer| peer.rtt());
        UPDATE_WAIT_LIMIT + 2 * rtt.unwrap_or_default()
    }
}
