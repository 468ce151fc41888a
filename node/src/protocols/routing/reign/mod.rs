//! Reigns keep the unanswered writes of a replaced primary from taking effect later.
//!
//! Each lease of a primary is a *reign*, and nodes exchange data only within one. A successor begins its reign together
//! with the members that it reaches (`succession`). They disconnect all other nodes, which must return to the state of
//! the new reign before they are admitted again (`rollback`). Connections are thus the fence, and no message with
//! entries names a reign.
//!
//! A joining node adopts a peer's reign, and is no source until it has all slots, so nobody rolls back to an empty
//! store. A node that brings a snapshot to a running cluster is in the reign of that snapshot. A reign inherits no data
//! across a recovery: the later one may lack answered writes, so the two merge. Reigns end when the cluster outgrows
//! one primary, because no node could be the source of a rollback.

mod rollback;
mod state;
#[cfg(test)]
mod state_tests;
mod succession;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use rumour_crdt::Stamp;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::{RoutingService, poll_until};
use crate::base::lock_order::{Mutex, MutexGuard, rank};
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::base::timeouts::STALL_TIMEOUT;
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{Jobs, PeerError, Rpc, Serve, VERSION_6};
use crate::replica::store::WriteOrigins;
use crate::replica::{Replica, Rollback};
pub(crate) use rollback::{ReignDigests, ReignEntries, ReignVersions};
pub(crate) use state::Reign;
use state::{Admission, ReignState, ReignStatus};
pub(crate) use succession::{EnterReign, Seal};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The state outside the replica that a rollback must change too.
pub(crate) trait ReignScoped: Sync {
    fn forget_reign(&self, origins: &dyn WriteOrigins);
}

pub(super) struct Reigns {
    /// Whether this node's settings make it begin a reign under each lease.
    begins_reigns: bool,
    /// Whether this node or a peer has those settings.
    is_enabled: AtomicBool,
    /// Rises whenever this node gains or loses its lease. It is never zero.
    lease: AtomicU64,
    /// The value of `lease` under which a majority has entered this node's reign, or zero.
    reigning_lease: AtomicU64,
    circle: Mutex<Circle, rank::Reign>,
    /// Held during a rollback, a succession of this node, and the decision about a peer.
    turn: tokio::sync::Mutex<()>,
    successions: Jobs<()>,
}

/// This node's reign, and the connections over which it exchanges data.
#[derive(Default)]
struct Circle {
    state: ReignState,
    admitted: Vec<Admitted>,
}

struct Admitted {
    peer: Peer,
    has_data: bool,
    /// See [`Admission::AdmitStranger`].
    is_stranger: bool,
}

/// Asks a peer that has connected for its reign.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReignQuery;

impl Rpc for ReignQuery {
    const KIND: u8 = 200;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = ReignStatus;
}

impl Reigns {
    pub(super) fn new(replica: &Replica) -> Self {
        let begins_reigns = replica.partition == Partition::Majority && replica.route == Route::All;
        if begins_reigns {
            replica.clock.origins.enable();
        }
        Self {
            begins_reigns,
            is_enabled: AtomicBool::new(begins_reigns),
            lease: AtomicU64::new(1),
            reigning_lease: AtomicU64::new(0),
            circle: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            successions: Jobs::default(),
        }
    }

    pub(super) fn drop_closed_connections(&self) {
        self.circle.lock().admitted.retain(|it| it.peer.is_open());
    }

    /// Records that this node has gained or lost its lease.
    pub(super) fn handle_lease_change(&self) {
        self.lease.fetch_add(1, SeqCst);
    }

    /// Returns whether this node, if it is a primary that needs a majority, must begin a reign before any command.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.begins_reigns && self.reigning_lease.load(SeqCst) != self.lease.load(SeqCst)
    }
}

impl Circle {
    fn has_admitted(&self, peer: &Peer) -> bool {
        // Two nodes have only one open connection.
        peer.is_open() && self.admitted.iter().any(|it| it.peer.node() == peer.node() && it.peer.is_open())
    }

    fn has_source(&self) -> bool {
        self.admitted.iter().any(|it| it.has_data && it.peer.is_open())
    }
}

fn incarnations_of(peers: &[Peer]) -> Vec<u64> {
    peers.iter().map(|peer| peer.info().incarnation).collect()
}

impl RoutingService {
    /// Waits until this node may exchange data with a peer, and rolls back first if the peer is in a later reign.
    /// Cluster states must wait for this, because they open a connection to all other requests.
    pub(crate) async fn admit(&self, peer: &Peer, others: &dyn ReignScoped) -> Result<(), PeerError> {
        if !self.reigns.is_enabled.load(SeqCst) {
            return Ok(());
        }
        while !self.has_admitted(peer) {
            let theirs = ReignQuery.send(peer, STALL_TIMEOUT).await?;
            let turn = self.reigns.turn.lock().await;
            let mut admission = self.try_admit(peer, theirs.clone())?;
            if let Admission::RollBack(reign) = admission {
                let outcome = Box::pin(self.roll_back(peer, reign, others)).await;
                outcome.inspect_err(|error| tracing::warn!(peer = %peer.node(), %error, "a rollback has failed, and will be repeated"))?;
                admission = self.try_admit(peer, theirs)?;
            }
            drop(turn);
            if admission == Admission::Wait {
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Returns the reign whose unanswered writes this node may hold.
    pub(crate) fn reign(&self) -> Option<Reign> {
        self.circle().state.reign_of_data().cloned()
    }

    /// Must be called before this node loads a snapshot that the running cluster lacks, and which a rollback would
    /// discard. The snapshot has the flush watermark `flushed`. Call [`handle_loaded`](Self::handle_loaded) afterwards.
    pub(crate) async fn prepare_to_load(
        &self,
        reign: Option<Reign>,
        flushed: Stamp,
        others: &dyn ReignScoped,
    ) -> Result<(), PeerError> {
        let _turn = self.reigns.turn.lock().await;
        let origins = {
            let mut circle = self.circle();
            let Some(origins) = circle.state.handle_snapshot(reign) else { return Ok(()) };
            self.narrow_circle(&mut circle, &[]);
            origins
        };
        // This node has no keys yet, but its peers may have sent it an unanswered flush.
        self.await_quiet().await?;
        Rollback::new(&self.peers.replica, flushed, &origins).apply();
        others.forget_reign(&origins);
        Ok(())
    }

    pub(crate) fn handle_loaded(&self) {
        self.circle().state.handle_loaded();
    }

    fn has_admitted(&self, peer: &Peer) -> bool {
        self.reigns.circle.lock().has_admitted(peer)
    }

    /// Decides about a peer. Before a rollback, it disconnects all admitted ones.
    fn try_admit(&self, peer: &Peer, theirs: ReignStatus) -> Result<Admission, PeerError> {
        let connected = incarnations_of(&self.peers.connected());
        let mut circle = self.circle();
        if !peer.is_open() {
            return Err(PeerError::Disconnected);
        }
        if circle.has_admitted(peer) {
            return Ok(Admission::Admit);
        }
        let has_data = theirs.has_data;
        let admission = circle.state.judge(theirs, circle.has_source());
        match &admission {
            Admission::Wait => return Ok(admission),
            Admission::RollBack(_) => {
                self.narrow_circle(&mut circle, &[]);
                return Ok(admission);
            }
            Admission::Adopt(reign) => {
                if circle.state.reign.replace(reign.clone()).is_some() {
                    self.narrow_circle(&mut circle, &[]);
                }
            }
            Admission::Leave => {
                circle.state.become_stranger();
                return Ok(Admission::Wait);
            }
            Admission::Admit | Admission::AdmitStranger => {}
        }
        self.peers.fences.lower(peer.info().incarnation, &connected);
        let is_stranger = admission == Admission::AdmitStranger;
        circle.admitted.push(Admitted { peer: peer.clone(), has_data, is_stranger });
        Ok(admission)
    }

    /// Brings the circle up to date, and locks it.
    fn circle(&self) -> MutexGuard<'_, Circle> {
        let has_data = self.has_all_data();
        let has_separate_primaries = self.has_separate_primaries();
        let mut circle = self.reigns.circle.lock();
        if has_separate_primaries {
            // No node keeps all slots, so a peer of an earlier reign would wait for a source for ever.
            circle.state.reign = None;
        }
        circle.admitted.retain(|it| it.peer.is_open());
        let has_source = circle.has_source();
        if has_data && circle.state.handle_data(has_source) {
            self.narrow_circle(&mut circle, &[]);
        }
        circle
    }

    fn has_separate_primaries(&self) -> bool {
        let cluster = self.peers.replica.cluster.lock();
        cluster.configuration().is_some_and(|it| it.owners_per_slot() < it.members().len())
    }

    fn has_all_data(&self) -> bool {
        let replica = &self.peers.replica;
        !replica.is_lite()
            && replica.phase.state() != MemberState::Joining
            && replica.store.slots.serves_all()
            && replica.cluster.lock().configuration().is_some()
    }

    fn reign_status(&self) -> ReignStatus {
        let has_data = self.has_all_data();
        self.circle().state.status(has_data)
    }

    /// Disconnects all admitted peers except these, and stops executing routed commands.
    fn narrow_circle(&self, circle: &mut Circle, kept: &[u64]) {
        self.reigns.reigning_lease.store(0, SeqCst);
        self.peers.fences.raise_except(kept);
        for outsider in circle.admitted.extract_if(.., |it| !kept.contains(&it.peer.info().incarnation)) {
            outsider.peer.close("the primary has changed");
        }
    }

    /// Waits until neither a routed command nor a disconnected peer can change this node's data.
    async fn await_quiet(&self) -> Result<(), PeerError> {
        let deadline = Instant::now() + STALL_TIMEOUT;
        let replica = &self.peers.replica;
        poll_until(deadline, || self.peers.fences.is_quiet()).await;
        let is_quiet = self.peers.fences.is_quiet()
            && self.end_term(deadline).await
            && timeout_at(deadline, replica.await_logged()).await.is_ok();
        if !is_quiet {
            return Err(PeerError::Protocol("a command or a merge is still running"));
        }
        replica.sweep_flushed_databases();
        Ok(())
    }
}

impl Serve<ReignQuery> for RoutingService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: ReignQuery) -> Result<ReignStatus, RequestRefused> {
        self.reigns.is_enabled.store(true, SeqCst);
        Ok(self.reign_status())
    }
}
