//! Makes up for the owners of wire version 5, which reply to an update before they send its invalidations.

use super::{ForwardedCommands, ForwardingService};
use crate::protocols::peers::VERSION_6;

impl ForwardingService {
    /// Waits until this node hides the values that depended on the keys which such an owner has updated.
    pub(super) async fn await_cascades_of_version_5(&self, forwarded: &ForwardedCommands) {
        let mut updating = forwarded.parts.iter().filter(|part| part.has_updates);
        let has_old_owner = updating.any(|part| part.prober.peer.protocol_version() < VERSION_6);
        let is_parent = |key| self.replica.namespaces.now().cascades_key(key);
        if has_old_owner && forwarded.updated_keys().any(is_parent) {
            self.await_spread().await;
        }
    }
}
