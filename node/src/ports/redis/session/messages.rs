//! The messages that a connection publishes and receives.

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;

use super::Session;
use crate::ports::redis::protocol::{Protocol, Reply};
use crate::protocols::pubsub::{
    Audience, Loss, PublishReceipt, PublishedMessage, Subscriber, SubscriberDelivery, Topic,
};

/// The size of the messages after which they are sent before more are taken.
pub(super) const PUSHED_BYTES_LIMIT: usize = 256 * 1024;

/// The memory of a waiting message besides its texts.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// What the reply to a command has to do with one of its messages.
#[derive(Debug, Clone)]
enum Dependence {
    /// The message is a notification. The reply waits for it at a primary, so that no later subscriber receives it.
    None,
    /// The reply waits until the message is delivered.
    Waits,
    /// This part of the output is then replaced by the number of receivers.
    Counts(Range<usize>),
}

/// The messages of one connection that have not reached the other nodes yet.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// The messages of the current transaction or script, which must not overtake its later writes.
    buffered: Vec<(PublishedMessage, Dependence)>,
    buffered_bytes: usize,
    submitted: Vec<(PublishReceipt, Dependence)>,
}

impl Outgoing {
    /// Returns the memory of the messages that wait for the end of a script.
    #[cfg(feature = "scripts")]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    fn buffer(&mut self, message: PublishedMessage, dependence: Dependence) {
        self.buffered_bytes += MESSAGE_OVERHEAD_BYTES + message.channel.len() + message.payload.len();
        self.buffered.push((message, dependence));
    }

    /// Returns whether the replies must not be sent before [`Session::settle_messages`].
    #[inline]
    pub(crate) fn is_awaited(&self) -> bool {
        !self.submitted.is_empty()
    }

    /// Returns the first offset in the output at which [`Session::settle_messages`] will insert a whole reply.
    pub(crate) fn first_missing_reply(&self) -> Option<usize> {
        self.submitted.iter().find_map(|(_, dependence)| match dependence {
            Dependence::Counts(place) if place.is_empty() => Some(place.start),
            _ => None,
        })
    }

    /// Returns whether the output has the reply to a transaction or script whose message is not delivered yet.
    pub(crate) fn has_early_reply(&self) -> bool {
        self.submitted.iter().any(|(_, dependence)| match dependence {
            Dependence::Counts(place) => !place.is_empty(),
            Dependence::Waits => true,
            Dependence::None => false,
        })
    }

    /// Drops the messages of an attempt that had no effect.
    pub(crate) fn discard(&mut self) {
        self.buffered.clear();
        self.buffered_bytes = 0;
    }

    /// Notes that the output after `len` bytes was replaced.
    pub(crate) fn truncate_output(&mut self, len: usize) {
        self.submitted.retain(|(_, it)| !matches!(it, Dependence::Counts(place) if place.end > len));
    }
}

impl Session {
    /// Publishes a message, and replies with the number of its receivers. A script learns only of those at
    /// this node, because it cannot wait.
    pub(crate) fn publish_message(&mut self, message: PublishedMessage, reply: &mut Reply<'_>) {
        let pubsub = self.server.engine.pubsub();
        let start = reply.position();
        if self.in_transaction {
            reply.count(pubsub.subscribers.count_receivers(&message));
            let counts = Dependence::Counts(start..reply.position());
            self.outgoing.buffer(message, if self.in_script { Dependence::Waits } else { counts });
            return;
        }
        match pubsub.submit(message) {
            PublishReceipt::Delivered(receivers) => reply.count(receivers),
            receipt => self.outgoing.submitted.push((receipt, Dependence::Counts(start..start))),
        }
    }

    /// Buffers a keyspace notification.
    pub(crate) fn notify(&mut self, message: PublishedMessage) {
        self.outgoing.buffer(message, Dependence::None);
    }

    /// Publishes the buffered messages, unless a transaction or a script is still running.
    pub(crate) fn send_messages(&mut self) {
        let Outgoing { buffered, buffered_bytes, submitted } = &mut self.outgoing;
        let pubsub = self.server.engine.pubsub();
        if self.in_transaction {
            return;
        }
        *buffered_bytes = 0;
        for (message, dependence) in buffered.drain(..) {
            match (pubsub.submit(message), dependence) {
                (PublishReceipt::Delivered(_), _) => {}
                (_, Dependence::None) if !self.is_routed && !self.is_forwarded && !pubsub.is_congested() => {}
                awaited => submitted.push(awaited),
            }
        }
    }

    /// Waits until the other nodes have the published messages, and writes the numbers of receivers into `output`.
    pub(crate) async fn settle_messages(&mut self, output: &mut BytesMut) {
        let before = output.split();
        let mut copied = 0;
        for (receipt, dependence) in self.outgoing.submitted.drain(..) {
            let receivers = self.server.engine.pubsub().settle(&receipt).await;
            if let Dependence::Counts(place) = dependence
                && let Some(replies) = before.get(copied..place.start)
            {
                output.extend_from_slice(replies);
                Reply::new(output, Protocol::Resp2).count(receivers);
                copied = place.end;
            }
        }
        output.extend_from_slice(before.get(copied..).unwrap_or_default());
    }

    /// Returns the connection's subscriptions. Call [`update_subscribed`](Self::update_subscribed) after a change.
    pub(crate) fn subscriber(&mut self) -> &mut Subscriber {
        self.subscriber.get_or_insert_with(|| {
            let client = Arc::downgrade(&self.client);
            let subscribers = if self.is_sentinel {
                &self.server.sentinel.subscribers
            } else {
                &self.server.engine.pubsub().subscribers
            };
            Box::new(subscribers.add(self.client.inbox.clone(), move |loss| {
                let Some(client) = client.upgrade() else { return };
                let reason = match loss {
                    Loss::TooSlow => "it does not read its messages",
                    Loss::Gap => "a message did not reach this node",
                };
                tracing::info!(client = client.id, peer = %client.peer, reason, "disconnecting a subscriber");
                client.kill();
            }))
        })
    }

    /// Ends all subscriptions, and discards the messages that wait for this client.
    pub(crate) fn unsubscribe_all(&mut self) {
        self.subscriber = None;
        self.update_subscribed();
    }

    /// Applies a change of the subscriptions to the connection's mode and to its entry in the client list.
    pub(crate) fn update_subscribed(&mut self) {
        let counts = Topic::ALL.map(|topic| self.subscriber.as_ref().map_or(0, |it| it.names(topic).len()));
        self.subscribed = counts != [0; 3];
        let backlog = self.subscriber.as_deref().map_or_default(Subscriber::gauge);
        self.client.update(|details| {
            details.subscriptions = counts;
            details.backlog = backlog;
        });
    }

    /// Returns whether the user may still subscribe to everything that the connection has subscribed to.
    pub(super) fn may_keep_subscriptions(&self) -> bool {
        let is_allowed = |subscriber: &Subscriber, topic| {
            subscriber.names(topic).iter().all(|name| self.user.may_subscribe(name, topic == Topic::Pattern))
        };
        self.is_sentinel
            || self
                .subscriber
                .as_ref()
                .is_none_or(|it| Topic::ALL.into_iter().all(|topic| is_allowed(it, topic)))
    }

    /// Writes the messages that wait for this client, until they exceed `bytes_limit`.
    pub(crate) fn write_messages(&self, reply: &mut Reply<'_>, bytes_limit: usize) {
        let Some(subscriber) = &self.subscriber else { return };
        subscriber.take(bytes_limit, |SubscriberDelivery { pattern, message }| {
            reply.push(3 + usize::from(pattern.is_some()));
            match (pattern, message.audience) {
                (Some(pattern), _) => {
                    [&b"pmessage"[..], &pattern].into_iter().for_each(|word| reply.bulk(word));
                }
                (None, Audience::ShardChannel) => reply.bulk("smessage"),
                (None, _) => reply.bulk("message"),
            }
            reply.bulk(&message.channel);
            reply.bulk(&message.payload);
        });
    }
}
