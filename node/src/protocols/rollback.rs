//! Lists what the services must forget when their node rolls back to a later reign.

use rumour_transport::Peer;

use super::Services;
use crate::protocols::peers::PeerError;
use crate::protocols::routing::ReignScoped;
use crate::replica::store::WriteOrigins;

impl Services {
    /// Waits until this node may exchange data with a peer. See [`RoutingService::admit`](super::RoutingService::admit).
    pub(crate) async fn admit(&self, peer: &Peer) -> Result<(), PeerError> {
        self.routing.admit(peer, self).await
    }
}

impl ReignScoped for Services {
    /// The pattern names every field, so that the author of a new service must decide whether it outlasts a rollback.
    fn forget_reign(&self, origins: &dyn WriteOrigins) {
        let Self {
            libraries,
            routing,
            // These keep their state in the replica, or only for one request or connection.
            peers: _,
            invalidation: _,
            reads: _,
            loading: _,
            tracking: _,
            sync: _,
            forwarding: _,
            progress: _,
            removal: _,
            eviction: _,
            waiting: _,
            dropped_pops: _,
            update_turns: _,
            clients: _,
            execution_lock: _,
            #[cfg(feature = "scripts")]
                long_scripts: _,
            // A new connection is sent no earlier message.
            pubsub: _,
            // A script is found by its hash, and has no effect until a client runs it.
            scripts: _,
            // No primary executes these.
            locks: _,
            rate_limits: _,
        } = self;
        libraries.undo(&|stamp| origins.is_routed(stamp));
        routing.forget_reign();
    }
}
