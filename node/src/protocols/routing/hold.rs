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
    /// The primary that lags, and has had its time to receive the client's earlier writes.
    awaited: Option<Connection>,
}

impl Hold {
    pub(crate) fn begin() -> Self {
        Self { since: Instant::now(), awaited: None }
    }

    /// Returns the hold of the client's next command, which has waited as long as this one.
    pub(crate) fn for_next(&self) -> Self {
        Self { since: self.since, awaited: None }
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

    /// Like [`await_lagging`](Self::await_lagging), once for each command. A successor declines jobs until it leads.
    pub(crate) async fn await_lagging_primary(&self, primary: &Peer, hold: &mut Hold) {
        let connection = Some(connection_of(primary));
        if hold.awaited != connection {
            self.await_lagging(primary).await;
            hold.awaited = connection;
        }
    }
}
