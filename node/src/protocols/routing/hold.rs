//! A command's wait for its primary, which can take several attempts.

use rumour_transport::Peer;
use tokio::time::{Instant, sleep};

use super::election::connection_of;
use super::jobs::RETRY_PAUSE;
use super::primaries::Connection;
use super::{HOLD_LIMIT, RoutingService};

#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) since: Instant,
    /// The lagging primary that the command has waited for, and the number of this node's latest write at that time.
    awaited: Option<(Connection, u64)>,
}

impl Hold {
    pub(crate) fn begin() -> Self {
        Self { since: Instant::now(), awaited: None }
    }
}

impl RoutingService {
    /// Returns whether a command that began to wait for a primary at `since` must fail.
    pub(crate) fn is_overdue(&self, since: Instant) -> bool {
        let waited = since.elapsed();
        // Most commands have not waited, and need not take the lock.
        waited >= HOLD_LIMIT && self.state.read().primaries.is_overdue(waited)
    }

    /// Waits until a command that begins to wait now is [overdue](Self::is_overdue).
    pub(super) async fn await_overdue(&self) {
        let since = Instant::now();
        sleep(HOLD_LIMIT).await;
        while !self.is_overdue(since) {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Like [`await_lagging`](Self::await_lagging), unless an earlier attempt has waited for the same writes. A successor
    /// declines jobs until it leads.
    pub(crate) async fn await_lagging_primary(&self, primary: &Peer, hold: &mut Hold) {
        let due = Some((connection_of(primary), self.peers.replica.clock.minted()));
        if hold.awaited != due {
            self.await_lagging(primary).await;
            hold.awaited = due;
        }
    }
}
