//! Runs the copies that fill this node, and finds their nearest sources.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::ActorId;
use rumour_crdt::reconcile::Position;
use rumour_transport::Peer;
use tokio::time::{Instant, sleep};

use super::backlogs::NOTICE_PATIENCE;
use super::turns::{PAUSE_MAX, is_far, pause_since};
use super::{SyncService, Thoroughness};
use crate::base::timeouts::STALL_TIMEOUT;
use crate::protocols::peers::{PeerError, actor_of};

/// How long a fill waits for the keys that writers are sending. Its own source may be much faster.
const REQUESTED_PATIENCE: Duration = STALL_TIMEOUT.saturating_mul(3);

impl SyncService {
    pub(super) async fn copy_from(
        self: &Arc<Self>,
        link: &Peer,
        care: Thoroughness,
    ) -> Result<(), PeerError> {
        let copy = async {
            let ended = self.try_session(link.node(), care, None).await;
            // A failed session may have handed over keys, which the next copy would request again.
            let unreported = u64::from(!self.replica.store.has_evicted_keys());
            self.await_arrival(link, ended.as_ref().map_or(unreported, |report| report.handed)).await?;
            if ended?.handed > 0 {
                self.await_delayed_writes(link).await;
            }
            Ok(())
        };
        let watch = async {
            while link.is_open() {
                sleep(PAUSE_MAX).await;
                if self.query(link).await.is_ok() {
                    self.gate().handle_answer(actor_of(link), Instant::now());
                }
            }
        };
        tokio::select! {
            biased;
            ended = copy => ended,
            () = watch => Err(PeerError::Disconnected),
        }
    }

    /// Waits for the writes that have queued up in a source's log behind the large keys of a copy. The sessions of a
    /// fill do not wait for backlogs, so each would repeat these writes.
    async fn await_delayed_writes(&self, source: &Peer) {
        let began = Instant::now();
        let may_wait = || {
            let facts = self.facts(source);
            self.fill_age().is_some() && self.gate().may_prolong_copy(&facts, began, Instant::now())
        };
        while may_wait() && self.query(source).await.is_ok_and(|reply| reply.is_log_behind()) {
            sleep(pause_since(began)).await;
        }
    }

    /// Returns whether this node's fill makes progress.
    pub(crate) fn is_copying(&self) -> bool {
        self.gate().is_copying(Instant::now())
    }

    pub(super) fn is_copying_from(&self, link: &Peer) -> bool {
        self.gate().is_copying_from(actor_of(link))
    }

    /// Waits while a key that was requested from its writer `is_behind`, and a log may still be delivering it.
    pub(super) async fn await_requested(
        &self,
        source: &Peer,
        at: Position,
        began: Instant,
        is_behind: impl Fn() -> bool,
    ) {
        while self.replica.handed.requested_at(at).is_some() && is_behind() {
            self.gate().handle_awaited_key(actor_of(source));
            let has_backlog = self.gate().receives_backlog(Instant::now());
            let patience = if has_backlog { REQUESTED_PATIENCE } else { NOTICE_PATIENCE };
            if began.elapsed() >= patience {
                return self.replica.handed.forget_requested(at);
            }
            sleep(pause_since(began)).await;
        }
    }

    /// Returns `None` unless this node is being filled.
    pub(super) fn fill_age(&self) -> Option<Duration> {
        let slot_changes = self.replica.remover().slot_changes();
        self.replica.is_filling().then(|| self.gate().follow_fill(slot_changes, Instant::now()))
    }

    pub(super) fn overlaps_fill(&self, link: &Peer) -> bool {
        if self.fill_age().is_none() || self.facts(link).copies_in_parallel() {
            return false;
        }
        self.request_copy(&[actor_of(link)]);
        self.gate().overlaps_fill(actor_of(link), Instant::now())
    }

    /// Requests sessions with those `sources` that the fill still expects.
    pub(super) fn request_copy(&self, sources: &[ActorId]) {
        for source in sources {
            let is_expected = self.gate().expects_copy_from(*source, Instant::now());
            let is_due = is_expected && !self.turns.requested.lock().contains(source);
            if is_due && let Some(link) = self.peers.by_incarnation(source.get()) {
                self.request_sync(link.node());
            }
        }
    }

    /// Returns the connected members that are better sources than `link`: by their zone first, then by their round trip.
    pub(super) fn nearer_than(&self, link: &Peer) -> Vec<ActorId> {
        let peers = self.peers.connected();
        let cluster = self.replica.cluster.lock();
        let Some(configuration) = cluster.configuration() else { return Vec::new() };
        let zone_of = |node| cluster.share(node).map(|share| &share.zone);
        let own_zone = zone_of(&self.peers.me.node);
        let distance = (zone_of(link.node()) != own_zone, is_far(link));
        let nearer = configuration.members().iter().filter_map(|member| {
            let peer = peers.iter().find(|peer| peer.info().incarnation == member.incarnation)?;
            let is_nearer = (Some(&member.zone) != own_zone, is_far(peer)) < distance;
            (is_nearer && peer.node() != link.node()).then(|| actor_of(peer))
        });
        nearer.collect()
    }
}
