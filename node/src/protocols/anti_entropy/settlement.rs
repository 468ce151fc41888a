//! Settlement between two owners before and after a sync session, if keys may be evicted. They exchange their
//! capacities and the purges that they owe.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use tokio::time::{Instant, sleep};

use super::messages::Stage;
use super::{DebtOffer, Purge, Settlement, SyncService};
use crate::base::lite::is_lite;
use crate::base::timeouts::{ACK_TIMEOUT, LAG_LIMIT, SYNC_STALL_TIMEOUT};
use crate::base::worker;
use crate::cluster::slot::SLOTS;
use crate::protocols::peers::{PeerError, Rpc, Serve, actor_of, malformed, unavailable, version_6};
use crate::replica::NEW_OWNER_GRACE;
use crate::replica::outbox::HandoffStatus;
use crate::replica::progress::{Handover, MayLack, later};
use crate::replica::store::{PurgeScope, Purged, SlotContents};

/// How long the end of a repair waits for recent evictions to be confirmed, before it turns them into debts.
const CONFIRMATION_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(3);
/// Number of debts sent concurrently. Each takes at most 15 MB.
const PURGE_CONCURRENCY: usize = 4;
/// Pause before debts are sent again after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a repair sends restored writes before it fails. Their keys may be parked again while it waits.
const RESTORED_ROUNDS: usize = 8;
/// How long the end of a repair waits for its large entries while no link is sending them.
const HANDOVER_TIMEOUT: Duration = ACK_TIMEOUT.saturating_mul(3);
/// The number of keys and slots that a pass over the store visits between two yields.
const VISITS_PER_STEP: usize = 4096;

impl SyncService {
    /// Settles with a peer: each side sends its debts.
    pub(super) async fn settle_with(&self, peer: &Peer, stage: Stage) -> Result<(), PeerError> {
        self.peers.track_owners();
        let request = self.settlement(peer, stage);
        let (paid, reply) = tokio::join!(self.pay(peer, stage), request.transfer(peer, SYNC_STALL_TIMEOUT));
        self.receive_settlement(actor_of(peer), &reply?).await?;
        paid
    }

    /// Answers [`settle_with`](Self::settle_with).
    async fn handle_settlement(&self, peer: &Peer, request: &Settlement) -> Result<Settlement, PeerError> {
        self.peers.track_owners();
        self.receive_settlement(actor_of(peer), request).await?;
        self.pay(peer, request.stage).await?;
        Ok(self.settlement(peer, request.stage))
    }

    fn settlement(&self, peer: &Peer, stage: Stage) -> Settlement {
        let store = &self.replica.store;
        let capacity = version_6::capacity_for(peer, self.replica.capacity_for(actor_of(peer)));
        let has_evicted = store.has_evicted_keys();
        let horizon = if stage == Stage::Repair && has_evicted { store.highest_horizon() } else { Hlc::ZERO };
        let mut reports = Vec::new();
        if has_evicted {
            reports = store.progress().reports_of_absent();
            reports.push((store.actor(), store.progress().own_report()));
        }
        let clock = self.replica.clock.send_time();
        let floor = store.floor_time();
        Settlement { clock, stage, capacity, has_evicted, horizon, floor, reports }
    }

    /// Takes a peer's settlement, whichever side began the session.
    async fn receive_settlement(&self, peer: ActorId, settlement: &Settlement) -> Result<(), PeerError> {
        self.apply_settlement(peer, settlement)?;
        // A repair copies keys in both directions.
        if settlement.stage == Stage::Repair {
            self.inherit_horizon(peer, settlement.horizon).await;
        }
        Ok(())
    }

    fn apply_settlement(&self, peer: ActorId, settlement: &Settlement) -> Result<(), PeerError> {
        let store = &self.replica.store;
        store.progress().set_capacity(peer, settlement.capacity);
        if (self.replica.is_filling() || self.replica.is_lite()) && settlement.floor <= settlement.clock {
            // A watermark that rose while this node was partitioned does not cover its own writes.
            let floor = settlement.floor.min(self.replica.filling.lock().started);
            store.progress().handle_floor_of_peer(floor, settlement.clock);
            store.raise_floor(floor);
        }
        if !settlement.has_evicted {
            return Ok(());
        }
        store.note_evictions();
        let clock = self.peers.advance_clock_past(settlement.clock)?;
        let others =
            settlement.reports.iter().filter(|(writer, _)| writer.get() != self.peers.me.incarnation);
        let had_outage = self.replica.has_outage();
        others.for_each(|(writer, confirmed)| store.progress().handle_report(*writer, confirmed, clock));
        if had_outage && !self.replica.has_outage() {
            // The keys in use must be protected before this node inherits the peer's horizon.
            self.peers.track_owners();
        }
        Ok(())
    }

    /// Sends a peer the debts that a repair would, so that its copies need not be doubted until that has ended.
    pub(crate) async fn send_debts(&self, peer: &Peer) {
        let began = self.replica.clock.send_time();
        if self.pay(peer, Stage::Repair).await.is_err() {
            return sleep(RETRY_PAUSE).await;
        }
        let clock = self.replica.clock.send_time();
        self.replica.progress().handle_debts_sent(actor_of(peer), began, clock);
    }

    /// Sends a peer the debts that concern it.
    async fn pay(&self, peer: &Peer, stage: Stage) -> Result<(), PeerError> {
        let store = &self.replica.store;
        let owner = actor_of(peer);
        if stage == Stage::Repaired {
            self.await_handover(peer).await?;
        }
        if stage == Stage::Repaired && store.has_evicted_keys() {
            // Keys that were evicted before the repair reached them were not sent in any message.
            let until = self.replica.clock.send_time();
            let deadline = Instant::now() + CONFIRMATION_TIMEOUT + 2 * peer.rtt();
            while !store.review_evictions(until, None).is_empty() && Instant::now() < deadline {
                sleep(RECHECK_INTERVAL).await;
            }
            let until = until.max(self.settle_parked_writes(peer).await?);
            let reviewed = store.progress().last_report_at().min(later(until, RECHECK_INTERVAL));
            store.review_evictions(self.replica.clock.send_time(), Some((owner, until.max(reviewed))));
        }
        // A worker keeps no debts.
        if is_lite(peer.info().incarnation) {
            return Ok(());
        }
        let handovers = store.progress().poll_handovers(owner, stage != Stage::Routine);
        let send = async |handover: Handover| {
            if !self.offer_debt(peer, &handover).await? {
                return Ok(());
            }
            let Handover { creditor, debt, is_paid } = handover;
            let sent = version_6::debt_for(peer, &debt);
            let purge = Purge { clock: self.replica.clock.send_time(), creditor, debt: sent, is_paid };
            let clock = self.peers.advance_clock_past(purge.transfer(peer, SYNC_STALL_TIMEOUT).await?)?;
            if creditor == owner {
                store.progress().handle_debt_paid(creditor, &debt, clock);
            }
            Ok::<(), PeerError>(())
        };
        // The peer must know which other nodes are stale before it drops its own copies.
        let (own, mut others): (Vec<_>, Vec<_>) =
            handovers.into_iter().partition(|one| one.creditor == owner);
        while !others.is_empty() {
            try_join_all(others.drain(..others.len().min(PURGE_CONCURRENCY)).map(&send)).await?;
        }
        for handover in own {
            send(handover).await?;
        }
        Ok(())
    }

    /// Returns whether a debt must be sent to a peer. The peer is asked only about large debts to other nodes.
    async fn offer_debt(&self, peer: &Peer, handover: &Handover) -> Result<bool, PeerError> {
        if handover.creditor == actor_of(peer) {
            return Ok(true);
        }
        let Some(fingerprint) = handover.fingerprint() else { return Ok(true) };
        let offer =
            DebtOffer { clock: self.replica.clock.send_time(), creditor: handover.creditor, fingerprint };
        let Some(clock) = offer.send(peer, SYNC_STALL_TIMEOUT).await? else { return Ok(true) };
        self.peers.advance_clock_past(clock)?;
        Ok(false)
    }

    /// Sends a peer this node's writes that were parked during its repair, or counts them as evicted. Otherwise the
    /// repair would confirm them although they were never sent. Returns when the last was sent, or zero.
    async fn settle_parked_writes(&self, peer: &Peer) -> Result<Hlc, PeerError> {
        let queue = self.replica.fanout.queue(peer.node());
        let mut sent_at = Hlc::ZERO;
        if queue.outbox.lock().delivers_all_writes() {
            return Ok(sent_at);
        }
        for _ in 0..RESTORED_ROUNDS {
            let restored = self.replica.store.move_protection().unpark_own_writes(actor_of(peer));
            if restored.is_empty() {
                return Ok(sent_at);
            }
            for key in &restored {
                let is_queued = self.replica.fanout.enqueue_for(peer.node(), key, None);
                queue.outbox.lock().record_handoff(is_queued);
            }
            self.await_handover(peer).await?;
            sent_at = self.replica.clock.send_time();
        }
        Err(PeerError::Timeout)
    }

    /// Takes over a debt and drops this node's copies that the debt marks as possibly stale. Returns this
    /// node's clock afterwards.
    async fn apply_purge(&self, purge: Purge) -> Result<Hlc, PeerError> {
        let store = &self.replica.store;
        let counters = &self.replica.counters;
        let clock = self.peers.advance_clock_past(purge.clock)?;
        let handover =
            Handover { creditor: purge.creditor, debt: Arc::new(purge.debt), is_paid: purge.is_paid };
        store.note_evictions();
        let doubted = store.progress().take_over_debt(&handover, clock);
        self.peers.trace_progress(format_args!("is handed a debt to {}", handover.creditor));
        let exposed = self.earliest_exposed_fill(handover.creditor);
        let doubted = doubted.filter(|(_, until)| exposed <= Some(*until));
        if let Some((mut slots, until)) = doubted {
            if let Some(exposed) = exposed {
                slots = &slots & &store.progress().filled_since(exposed);
            }
            let applied = store.progress().applied_part(&handover, until);
            store.move_protection().purge_parked(&handover.debt);
            let scope = PurgeScope { debt: &handover.debt, applied: applied.as_deref(), until };
            let purged = self.purge(&slots, &scope).await;
            let clock = self.replica.clock.send_time();
            let is_repeated = store.progress().has_applied_writes(&handover);
            store.progress().handle_debt_applied(&handover, until, clock);
            counters.purges.add(1);
            counters.purged.add(purged.dropped);
            if let Some(observer) = &self.peers.observer {
                observer.debt_applied(&self.replica.node, purged.searched);
            }
            if handover.creditor == store.actor() {
                store.comparisons().distrust_recall_filter();
            }
            // A repair can make a full node evict the same writes again. If their purge requested the next repair,
            // the two would alternate until the watermark passes those writes.
            if !is_repeated || purged.dropped > 0 {
                self.request_repairs_after(&handover, purged, clock);
            }
            if purged.dropped > 0 || purged.kept > 0 {
                tracing::info!(
                    purged.dropped,
                    purged.kept,
                    "dropped keys whose latest writes a peer had evicted"
                );
            }
        }
        if let Some(fingerprint) = handover.fingerprint() {
            store.progress().handle_debt_received(&handover, fingerprint);
            if let Some(observer) = &self.peers.observer {
                observer.large_debt_received(&self.replica.node, fingerprint);
            }
        }
        Ok(self.replica.clock.send_time())
    }

    /// Requests the repairs that a purge has made necessary.
    fn request_repairs_after(&self, handover: &Handover, purged: Purged, clock: Hlc) {
        let store = &self.replica.store;
        let is_creditor = handover.creditor == store.actor();
        let capacity = store.capacity();
        // Other owners may hold the current values. A node that does not evict them must get them all.
        if purged.kept > 0
            || purged.dropped > 0 && capacity.refuses() != MayLack::AnyKey
            || is_creditor && capacity.may_lack != MayLack::AnyKey
        {
            self.replica.request_repairs();
        }
        if purged.kept > 0 || is_creditor || purged.dropped > 0 {
            // New owners may have copied stale values that this node has evicted since.
            store.progress().request_repairs_if_gained(handover.debt.oldest(), clock);
        }
    }

    /// Sizes the steps of a pass by their work, because each yield takes long on a busy node.
    pub(super) fn slots_per_step(&self) -> usize {
        VISITS_PER_STEP.div_ceil(1 + self.replica.store.len() / SLOTS)
    }

    /// Returns the earliest end of a fill that may have copied the stale values of a connected creditor. Earlier fills
    /// ended before that node started.
    fn earliest_exposed_fill(&self, creditor: ActorId) -> Option<Hlc> {
        let peer = self.peers.by_incarnation(creditor.get())?;
        let skew_ms = self.replica.clock.max_skew().as_millis() as u64;
        // Its own clock may be wrong, and this node may have met it late.
        let met_ms = self.replica.progress().met_at(creditor).millis();
        let started_ms = peer.info().started_ms.saturating_sub(skew_ms).min(met_ms);
        Some(later(Hlc::from_parts(started_ms, 0), NEW_OWNER_GRACE))
    }

    /// Adopts a peer's horizon for the unfilled slots that this node is about to copy from that peer.
    async fn inherit_horizon(&self, peer: ActorId, horizon: Hlc) {
        let me = self.peers.me.incarnation;
        let peer = peer.get();
        let common = {
            let cluster = self.replica.cluster.lock();
            cluster.slots_in_common(&cluster.common(me, peer), me, peer)
        };
        let (unfilled, untouched) = {
            let filling = &mut *self.replica.filling.lock();
            let rest = &filling.untouched & &!&common;
            (&filling.unfilled & &common, std::mem::replace(&mut filling.untouched, rest))
        };
        let clock = self.replica.clock.send_time();
        let slots: Vec<u16> = unfilled.iter().filter(|_| horizon > Hlc::ZERO).collect();
        for slots in slots.chunks(self.slots_per_step()) {
            let has_joined = self.replica.phase.is_serving() || self.replica.cluster.lock().is_established();
            for slot in slots {
                let is_served = has_joined && self.replica.store.slots.serves_slot(usize::from(*slot));
                let contents = if is_served {
                    SlotContents::Served
                } else if untouched.contains(*slot) {
                    SlotContents::Unchecked
                } else {
                    SlotContents::PartlyCopied
                };
                self.replica.store.inherit_horizon(*slot, horizon, clock, contents);
            }
            worker::yield_between_steps().await;
        }
    }

    /// Waits until a peer has the entries that sync has left to replication. A later session cannot check that, because the peer may
    /// have evicted them again.
    pub(super) async fn await_handover(&self, peer: &Peer) -> Result<(), PeerError> {
        let queue = self.replica.fanout.queue(peer.node());
        let handed_until = queue.outbox.lock().handed_until();
        let mut deadline = Instant::now() + HANDOVER_TIMEOUT;
        loop {
            if self.replica.fanout.is_sending(peer.node(), handed_until) {
                deadline = Instant::now() + HANDOVER_TIMEOUT;
            }
            let handing = queue.outbox.lock().take_handoff_status();
            match handing {
                HandoffStatus::Done => return Ok(()),
                // The repair of a restarted peer waits for the end of this session.
                HandoffStatus::UnderWay if !peer.is_open() => return Err(PeerError::Disconnected),
                HandoffStatus::UnderWay if Instant::now() < deadline => sleep(RECHECK_INTERVAL).await,
                HandoffStatus::UnderWay | HandoffStatus::Failed => {
                    return Err(PeerError::Protocol("large entries were not delivered"));
                }
            }
        }
    }
}

impl Serve<Settlement> for SyncService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: Settlement,
    ) -> Result<Settlement, RequestRefused> {
        let peer = self.peers.sender(from).map_err(unavailable)?;
        self.handle_settlement(&peer, &request).await.map_err(unavailable)
    }
}

impl Serve<DebtOffer> for SyncService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, offer: DebtOffer) -> Result<Option<Hlc>, RequestRefused> {
        self.peers.advance_clock_past(offer.clock).map_err(unavailable)?;
        let exposed = self.earliest_exposed_fill(offer.creditor);
        let is_needed = self.replica.progress().needs_debt(offer.creditor, offer.fingerprint, exposed);
        Ok((!is_needed).then(|| self.replica.clock.send_time()))
    }
}

impl Serve<Purge> for SyncService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, purge: Purge) -> Result<Hlc, RequestRefused> {
        if !purge.debt.is_well_formed() {
            return Err(malformed("the filter of a purge has the wrong size"));
        }
        self.apply_purge(purge).await.map_err(unavailable)
    }
}
