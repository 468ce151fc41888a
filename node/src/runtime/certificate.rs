//! The certificate of an operator's own that this node shows: going over to a new one, and saying when it ends.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{Identity, NodeId};
use tokio::time::{MissedTickBehavior, interval};

use super::Runtime;
use crate::certificate::Expiry;
use crate::config::Credentials;
use crate::error::NodeError;

/// Time between two looks at the end of the certificate.
const LOOK_TICK: Duration = Duration::from_secs(60);

impl Runtime {
    /// Makes new connections with these credentials; the former ones stay if they cannot be used.
    pub(crate) fn renew(&self, credentials: &Credentials) -> Result<(), NodeError> {
        let identity = identity(credentials, &self.me.node, self.me.incarnation)?;
        let transport = self.transport().ok_or(NodeError::Stopped)?;
        transport.renew(&identity).map_err(|error| NodeError::Config(error.to_string()))?;
        *self.certificate.lock() = expiry(credentials, &identity);
        Ok(())
    }

    pub(super) async fn certificate_loop(self: Arc<Self>) {
        let mut tick = interval(LOOK_TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let now_ms = self.engine.clock.wall_ms();
            let left_ms = self.certificate.lock().as_mut().and_then(|expiry| expiry.tell(now_ms));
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

/// Who this start of `node` is by its credentials.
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

/// The end that somebody has to see to: what follows from a cluster key has none.
pub(super) fn expiry(credentials: &Credentials, identity: &Identity) -> Option<Expiry> {
    match credentials {
        Credentials::ClusterKey(_) => None,
        Credentials::Certificates { .. } => Some(Expiry::new(identity.expires_ms())),
    }
}
