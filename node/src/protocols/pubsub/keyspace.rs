//! Keyspace notifications: the setting that all nodes share, and the messages for an event.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_crdt::Stamp;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::{Audience, PubSubService, PublishedMessage};
use crate::base::database::{DATABASES, database_of, name_of};
use crate::base::keyspace_events::KeyspaceEvents;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};

/// Returns the messages for an event of a class, as far as the setting asks for them.
pub(crate) fn notifications<'a>(
    setting: KeyspaceEvents,
    class: char,
    event: &'a str,
    key: &'a [u8],
) -> impl Iterator<Item = PublishedMessage> {
    let database = database_of(key);
    let name = name_of(key);
    let forms = [('K', "keyspace", name, event.as_bytes()), ('E', "keyevent", event.as_bytes(), name)];
    let is_wanted = setting.has(class) && database < DATABASES;
    forms.into_iter().filter(move |(form, ..)| is_wanted && setting.has(*form)).map(
        move |(_, kind, end, payload)| {
            let channel = [format!("__{kind}@{database}__:").as_bytes(), end].concat().into();
            PublishedMessage {
                audience: Audience::Channel,
                channel,
                payload: Bytes::copy_from_slice(payload),
            }
        },
    )
}

/// The setting with the time of its change. The latest change wins.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct EventSetting {
    pub(super) stamp: Stamp,
    pub(super) events: KeyspaceEvents,
}

impl Rpc for EventSetting {
    const KIND: u8 = 45;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

impl Serve<EventSetting> for PubSubService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, setting: EventSetting) -> Result<(), RequestRefused> {
        let is_new = setting.stamp > self.setting.lock().stamp;
        self.adopt(setting);
        if is_new {
            // A node that the sender does not reach would otherwise publish no events.
            let mut others = self.peers.met();
            others.retain(|peer| *peer.node() != from.node && self.peers.exchanges_data_with(peer));
            others.into_iter().for_each(|peer| self.offer_setting(peer));
        }
        Ok(())
    }
}

impl PubSubService {
    pub(crate) fn events(&self) -> KeyspaceEvents {
        self.setting.lock().events
    }

    /// Applies the setting that the node starts with. Any change through a client replaces it.
    pub(crate) fn start_with_events(self: &Arc<Self>, events: KeyspaceEvents) {
        self.adopt(EventSetting { stamp: Stamp::ZERO, events });
    }

    /// Changes the setting here at once. The returned future ends when the connected members have it.
    pub(crate) fn set_events(self: &Arc<Self>, events: KeyspaceEvents) -> impl Future<Output = ()> + use<> {
        let before = self.setting.lock().stamp;
        self.adopt(EventSetting { stamp: self.peers.replica.clock.mint(Some(before)), events });
        let service = self.clone();
        async move { drop(join_all(service.peers.met().iter().map(|peer| service.send_setting(peer))).await) }
    }

    /// Sends the setting to a peer in the background, if a client has changed it.
    pub(super) fn offer_setting(self: &Arc<Self>, peer: Peer) {
        if self.setting.lock().stamp > Stamp::ZERO {
            let service = self.clone();
            self.peers.spawn(async move { service.send_setting(&peer).await });
        }
    }

    async fn send_setting(&self, peer: &Peer) {
        let setting = *self.setting.lock();
        if setting.stamp > Stamp::ZERO
            && let Err(error) = setting.send(peer, REPLY_TIMEOUT).await
        {
            tracing::debug!(peer = %peer.node(), %error, "a member did not accept notify-keyspace-events");
        }
    }

    fn adopt(self: &Arc<Self>, theirs: EventSetting) {
        let mut setting = self.setting.lock();
        if theirs.stamp >= setting.stamp {
            *setting = theirs;
            let is_active = theirs.events.has('K') || theirs.events.has('E');
            self.peers.replica.signals.set_notifying(is_active);
            drop(setting);
            if is_active {
                // The election must be over before the first key expires.
                self.routing.primary(0);
                self.start();
            }
        }
    }
}
