//! Reads gossip and handles changes of the membership view.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::seq::IndexedRandom;
use rumour_crdt::ActorId;
use rumour_transport::NodeId;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Runtime;
use crate::cluster::gossip::{
    MemberState, Reported, ViewEvent, digest_bytes, facts, publish_addrs, read_members,
};
use crate::replica::error::NodeError;
use crate::replica::report::events::Event;

impl Runtime {
    /// Polls gossip often enough to suspect failed members on time.
    pub(super) async fn members_loop(self: Arc<Self>) {
        let Some(gossip) = self.gossip.get() else { return };
        let mut tick = interval((self.tuning.gossip_interval / 2).max(Duration::from_millis(10)));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let ended = gossip.termination_watcher();
        tokio::pin!(ended);
        loop {
            tokio::select! {
                biased;
                ended = &mut ended => {
                    let reason = ended.err().map_or_else(|| "the task ended unexpectedly".to_owned(), |error| error.to_string());
                    self.fail(&NodeError::Gossip(reason));
                    return;
                }
                _ = tick.tick() => {}
            }
            let addr = self.peers.addr();
            let redis = self.replica.status.redis(addr.ip());
            let sentinel = self.replica.status.sentinel(addr.ip());
            let seen = gossip
                .with_chitchat(|chitchat| {
                    publish_addrs(chitchat, addr, [redis.as_ref(), sentinel.as_ref()]);
                    self.gossip_bytes.store(digest_bytes(chitchat), Relaxed);
                    read_members(chitchat)
                })
                .await;
            let (events, unseen) = {
                let mut view = self.peers.view.lock();
                let events = view.observe(&seen, Instant::now());
                (events, view.unseen_in_gossip().collect::<Vec<_>>())
            };
            self.view_changed(events);
            if let Some(addr) = unseen.choose(&mut *self.peers.rng.lock()) {
                // If gossip has stopped, the termination watcher above reports it.
                let _ = gossip.gossip(*addr);
            }
        }
    }

    /// Publishes this node's readiness through gossip.
    pub(super) async fn report(&self, reported: Reported) {
        let Some(gossip) = self.gossip.get() else { return };
        let facts = facts(reported, self.me.started_ms);
        gossip
            .with_chitchat(|chitchat| {
                for (key, value) in &facts {
                    chitchat.self_node_state().set(key, value);
                }
            })
            .await;
    }

    /// Acts on changes of the view and publishes them.
    pub(super) fn view_changed(self: &Arc<Self>, events: Vec<ViewEvent>) {
        for event in events {
            match event {
                ViewEvent::Joined { node, replaces } => {
                    tracing::info!(peer = %node, restarted = replaces.is_some(), "member joined");
                    self.mark_owner_reachable(&node, replaces);
                    self.replica.fanout.add_member(&node).set_lite(self.is_lite_peer(&node));
                    if replaces.is_some() {
                        self.replica.foreign_copies().restart_queue(&node);
                        self.serving_peers.lock().remove(&node);
                    }
                    self.replica.emit(Event::MemberJoined { node, restarted: replaces.is_some() });
                }
                ViewEvent::Changed { node, from, to } => {
                    tracing::info!(peer = %node, %from, %to, "member changed");
                    match to {
                        // The member still counts as an owner of its data.
                        MemberState::Down => self.replica.progress().handle_unreachable(&node),
                        _ => self.mark_owner_reachable(&node, None),
                    }
                    if to == MemberState::Healthy && !self.is_lite_peer(&node) {
                        self.serving_peers.lock().insert(node.clone(), true);
                        if from != MemberState::Joining {
                            self.sync_after_return(&node);
                        }
                    }
                    self.replica.emit(Event::MemberChanged { node: node.clone(), from, to });
                    self.detect_failover(&node, from, to);
                    if to == MemberState::Suspect {
                        self.services.loading.revoke_leases_of(&node);
                    }
                    self.apply_pending_forget(&node, to);
                }
                ViewEvent::Left { node, incarnation, for_good } => {
                    tracing::info!(peer = %node, "member left");
                    self.member_left(incarnation, for_good);
                    self.member_gone(node, incarnation);
                }
                ViewEvent::Dismissed { node, incarnation } => {
                    tracing::info!(peer = %node, "member dismissed");
                    self.member_gone(node, incarnation);
                }
                // Dialing the twin decides which node stops. A twin at this node's own address is its
                // previous incarnation.
                ViewEvent::Twin { other } if other.addr != self.me.addr => self.dial(other.addr),
                ViewEvent::Twin { .. } => {}
            }
        }
        self.progress.notify_one();
    }

    pub(super) fn member_left(&self, incarnation: u64, for_good: bool) {
        self.replica.cluster.lock().left(incarnation, for_good);
        if !for_good && self.replica.cluster.lock().has_lost_slots() {
            self.snapshots.record_lost_slots();
        }
    }

    fn member_gone(&self, node: NodeId, incarnation: u64) {
        self.to_forget.lock().remove(&node);
        let clock = self.replica.clock.send_time();
        self.replica.progress().handle_left(ActorId::new(incarnation), clock);
        self.replica.foreign_copies().forget_peer(&node);
        self.replica.clock.forget(&node);
        self.serving_peers.lock().remove(&node);
        self.replica.emit(Event::MemberLeft { node });
    }

    /// Records that a member is reachable. It counts as an owner of the data that it receives.
    fn mark_owner_reachable(&self, node: &NodeId, replaces: Option<u64>) {
        let clock = self.replica.clock.send_time();
        let incarnation =
            self.peers.view.lock().peers().find(|member| member.node == *node).map(|peer| peer.incarnation);
        self.replica.store.set_alone(false);
        self.replica.progress().handle_reachable(
            node,
            incarnation.map(ActorId::new),
            replaces.map(ActorId::new),
            clock,
        );
    }
}
