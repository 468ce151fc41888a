//! Publish/subscribe. Subscriptions stay at their node, and every message is broadcast to all nodes.

mod backlog_limits;
mod broadcast;
mod census;
mod expiries;
mod keyspace;
mod log;
mod reporting;
mod senders;
mod subscribers;
mod unlinked;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rumour_crdt::Stamp;
use rumour_transport::Peer;
use tokio::sync::watch;

use super::routing::RoutingService;
use crate::base::keyspace_events::KeyspaceEvents;
use crate::base::lock_order::{Mutex, rank};
use crate::protocols::peers::Peers;
pub(crate) use backlog_limits::BacklogLimits;
pub(crate) use broadcast::{Broadcast, PublishReceipt, Received};
pub(crate) use census::Census;
pub(crate) use keyspace::{EventSetting, notifications};
pub(crate) use subscribers::{
    Audience, BacklogGauge, Loss, PublishedMessage, Subscriber, SubscriberDelivery, Subscribers, Topic,
};
pub(crate) use unlinked::ReceivedQuery;

pub(crate) struct PubSubService {
    peers: Arc<Peers>,
    routing: Arc<RoutingService>,
    pub(crate) subscribers: Arc<Subscribers>,
    log: Mutex<log::Log, rank::MessageLog>,
    is_started: AtomicBool,
    /// Changes when messages are released or acknowledged.
    progress: watch::Sender<()>,
    /// The number of the first message that is not complete.
    complete: watch::Sender<u64>,
    senders: Mutex<senders::Senders, rank::Publishers>,
    /// The lock also keeps signals in order.
    kept: Mutex<expiries::Kept, rank::KeptExpiries>,
    delivered: Mutex<expiries::Delivered>,
    setting: Mutex<EventSetting>,
}

impl PubSubService {
    pub(super) fn new(peers: &Arc<Peers>, routing: Arc<RoutingService>) -> Self {
        Self {
            peers: peers.clone(),
            routing,
            subscribers: Arc::default(),
            log: Mutex::default(),
            is_started: AtomicBool::new(false),
            progress: watch::Sender::new(()),
            complete: watch::Sender::new(0),
            senders: Mutex::default(),
            kept: Mutex::default(),
            delivered: Mutex::new(expiries::Delivered::new(peers.replica.clock.timeouts.report_memory)),
            setting: Mutex::new(EventSetting { stamp: Stamp::ZERO, events: KeyspaceEvents::default() }),
        }
    }

    /// Tells a member that has connected of the messages that it has missed, and of the notification setting.
    pub(crate) fn handle_connected(self: &Arc<Self>, peer: &Peer) {
        if self.log.lock().end() > 0 {
            self.link_to(peer);
        }
        self.report_progress(vec![peer.clone()], |sender| self.peers.by_incarnation(sender).is_none());
        self.offer_setting(peer.clone());
    }

    /// Compares with the other members which messages of a disconnected one have arrived.
    pub(crate) fn handle_disconnected(&self, incarnation: u64) {
        self.give_up_on(incarnation);
        self.check_reporters();
        self.report_progress(self.peers.met(), |sender| sender == incarnation);
    }
}
