//! Renewal of the node's operator-supplied certificate, and warnings about its expiry.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{Identity, NodeId};
use tokio::time::{MissedTickBehavior, interval};

use super::Runtime;
use crate::base::certificate::Expiry;
use crate::replica::config::Credentials;
use crate::replica::error::NodeError;

/// The interval between checks of the certificate's expiry.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl Runtime {
    /// Uses `credentials` for new connections. If they are unusable, the previous credentials stay in effect.
    pub(crate) fn renew(&self, credentials: &Credentials) -> Result<(), NodeError> {
        let identity = identity(credentials, &self.me.node, self.me.incarnation)?;
        let transport = &self.transport;
        transport.renew(&identity).map_err(|error| NodeError::Config(error.to_string()))?;
        *self.certificate.lock() = expiry(credentials, &identity);
        *self.services.clients.derived_tokens.lock() = credentials.admin_tokens();
        Ok(())
    }

    pub(super) async fn certificate_loop(self: Arc<Self>) {
        let mut tick = interval(CHECK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let now_ms = self.replica.clock.wall_ms();
            let left_ms = self.certificate.lock().as_mut().and_then(|expiry| expiry.poll_warning(now_ms));
            match left_ms {
                Some(left_ms @ 1..) => {
                    let hours_left = left_ms / 3_600_000;
                    tracing::warn!(
                        hours_left,
                        "the node's certificate expires soon: renew it, or no new connection will succeed"
                    );
                }
                Some(_) => tracing::error!(
                    "the node's certificate has expired: no new connection succeeds until it is renewed"
                ),
                None => {}
            }
        }
    }
}

/// Builds the identity of this incarnation of `node` from its credentials.
pub(crate) fn identity(
    credentials: &Credentials,
    node: &NodeId,
    incarnation: u64,
) -> Result<Identity, NodeError> {
    let identity = match credentials {
        Credentials::ClusterKey(key) => Identity::from_cluster_key(key, node, incarnation),
        Credentials::Certificates { certificate, key, ca } => {
            Identity::from_pem(node, certificate.as_bytes(), key.as_bytes(), ca.as_bytes())
        }
    };
    identity.map_err(|error| NodeError::Config(error.to_string()))
}

/// Returns the certificate expiry that an operator must watch. An identity derived from a cluster key has
/// none.
pub(super) fn expiry(credentials: &Credentials, identity: &Identity) -> Option<Expiry> {
    match credentials {
        Credentials::ClusterKey(_) => None,
        Credentials::Certificates { .. } => Some(Expiry::new(identity.expires_ms())),
    }
}
