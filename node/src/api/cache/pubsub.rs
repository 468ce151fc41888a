//! Publish/subscribe.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::Cache;
use crate::engine::{Engine, check_message_value, check_name};
use crate::protocols::pubsub::{self, Audience, Loss, Subscriber, SubscriberDelivery, Topic};
use crate::replica::error::CacheError;
use crate::replica::tracking::Inbox;

/// A published message, from [`Subscription::recv`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The channel to which it was published.
    pub channel: Bytes,
    /// The pattern that matched the channel, or `None` if the subscription names the channel itself.
    pub pattern: Option<Bytes>,
    /// The published bytes.
    pub payload: Bytes,
}

/// The reason why a [`Subscription`] has ended. It receives no further messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscriptionError {
    /// Too many messages were waiting to be received: by default more than 32 MiB, or more than 8 MiB for a minute.
    /// They were dropped.
    #[error("the subscriber fell too far behind and has lost messages; subscribe again")]
    TooSlow,
    /// A message did not reach this node, for example during a partition. It may have had another channel. The
    /// messages that were waiting to be received were dropped.
    #[error("a message did not reach this node, so the subscriber may have missed it; subscribe again")]
    Gap,
    /// The node has stopped.
    #[error("this node has stopped; subscribe at another one")]
    Closed,
}

/// A stream of the messages of some channels and patterns, from [`Cache::subscribe`]. Dropping it unsubscribes.
///
/// A message arrives once if its channel is subscribed, and once more for each pattern that matches it.
#[derive(Debug)]
#[must_use = "dropping it unsubscribes"]
pub struct Subscription {
    subscriber: Subscriber,
    inbox: Arc<Inbox>,
    loss: Arc<OnceLock<Loss>>,
    engine: Engine,
}

impl Cache {
    /// Sends a message to the subscribers of `channel` at all nodes, including Redis clients, and returns their
    /// number. Nodes that lag or are unreachable are neither awaited nor counted.
    ///
    /// All subscribers receive the messages of one node in the same order, but may interleave those of several
    /// nodes differently. A subscriber can read what this node wrote before the message. Messages are not stored.
    ///
    /// # Errors
    /// [`CacheError::NameTooLarge`] if the channel exceeds 64 KiB, [`CacheError::ValueTooLarge`] if the payload
    /// exceeds 8 MiB, [`CacheError::Joining`] and [`CacheError::Closed`]. If the node stops during the call, some
    /// subscribers may have received the message.
    pub async fn publish(
        &self,
        channel: impl Into<Bytes>,
        payload: impl Into<Bytes>,
    ) -> Result<usize, CacheError> {
        let channel = channel.into();
        let payload = payload.into();
        let service = self.engine.pubsub();
        check_name(channel.len())?;
        check_message_value(payload.len())?;
        self.engine.check_serving()?;
        let receipt =
            service.submit(pubsub::PublishedMessage { audience: Audience::Channel, channel, payload });
        let receivers = service.settle(&receipt).await;
        // A node that stops also ends the wait, and the count is then incomplete.
        if self.engine.has_stopped() { Err(CacheError::Closed) } else { Ok(receivers) }
    }

    /// Subscribes to the messages that any node or Redis client publishes to these channels from now on.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// let cache = node.cache();
    /// let mut orders = cache.subscribe(["orders"]);
    /// assert_eq!(cache.publish("orders", "42").await?, 1);
    /// assert_eq!(orders.recv().await?.payload, "42");
    /// # Ok(())
    /// # }
    /// ```
    pub fn subscribe<C: AsRef<[u8]>>(&self, channels: impl IntoIterator<Item = C>) -> Subscription {
        let mut subscription = Subscription::new(&self.engine);
        channels.into_iter().for_each(|channel| subscription.subscribe(channel));
        subscription
    }

    /// Like [`subscribe`](Self::subscribe), for the channels that match glob patterns. A pattern may contain `*`,
    /// `?`, classes such as `[a-z]`, and `\` to escape them.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// let cache = node.cache();
    /// let mut rooms = cache.subscribe_patterns(["room:*"]);
    /// cache.publish("room:7", "hello").await?;
    /// assert_eq!(rooms.recv().await?.channel, "room:7");
    /// # Ok(())
    /// # }
    /// ```
    pub fn subscribe_patterns<P: AsRef<[u8]>>(&self, patterns: impl IntoIterator<Item = P>) -> Subscription {
        let mut subscription = Subscription::new(&self.engine);
        patterns.into_iter().for_each(|pattern| subscription.subscribe_pattern(pattern));
        subscription
    }
}

impl Subscription {
    fn new(engine: &Engine) -> Self {
        let inbox = Arc::<Inbox>::default();
        let loss = Arc::<OnceLock<Loss>>::default();
        let woken = inbox.clone();
        let recorded = loss.clone();
        let subscriber = engine.pubsub().subscribers.add(inbox.clone(), move |loss| {
            recorded.get_or_init(|| loss);
            woken.arrive();
        });
        Self { subscriber, inbox, loss, engine: engine.clone() }
    }

    /// Waits for the next message. Cancel-safe.
    ///
    /// # Errors
    /// See [`SubscriptionError`]. All later calls fail too. Drop the subscription, because publishers count it
    /// until then.
    pub async fn recv(&mut self) -> Result<Message, SubscriptionError> {
        loop {
            // Both come before the messages are taken, so that none can arrive unnoticed in between.
            self.inbox.take_notices();
            let has_stopped = self.engine.has_stopped();
            let mut next = None;
            self.subscriber.take(0, |delivery| next = Some(delivery));
            match (next, self.loss.get()) {
                (Some(SubscriberDelivery { pattern, message }), _) => {
                    let channel = message.channel.clone();
                    let payload = message.payload.clone();
                    return Ok(Message { channel, pattern, payload });
                }
                (None, Some(Loss::TooSlow)) => return Err(SubscriptionError::TooSlow),
                (None, Some(Loss::Gap)) => return Err(SubscriptionError::Gap),
                (None, None) if has_stopped => return Err(SubscriptionError::Closed),
                (None, None) => self.engine.until_stopped(self.inbox.news()).await,
            };
        }
    }

    /// Adds a channel.
    pub fn subscribe(&mut self, channel: impl AsRef<[u8]>) {
        self.subscriber.subscribe(Topic::Channel, channel.as_ref());
    }

    /// Adds a pattern.
    pub fn subscribe_pattern(&mut self, pattern: impl AsRef<[u8]>) {
        self.subscriber.subscribe(Topic::Pattern, pattern.as_ref());
    }

    /// Removes a channel. Its messages that have already arrived can still be received.
    pub fn unsubscribe(&mut self, channel: impl AsRef<[u8]>) {
        self.subscriber.unsubscribe(Topic::Channel, channel.as_ref());
    }

    /// Removes a pattern. Its messages that have already arrived can still be received.
    pub fn unsubscribe_pattern(&mut self, pattern: impl AsRef<[u8]>) {
        self.subscriber.unsubscribe(Topic::Pattern, pattern.as_ref());
    }
}
