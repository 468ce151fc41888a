//! The subscribers of one node, and the messages that wait for each of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::BacklogLimits;
use crate::base::counters::Counter;
use crate::base::glob;
use crate::base::lock_order::{Mutex, RwLock, rank};
use crate::replica::tracking::Inbox;

/// The memory that the subscriptions of one subscriber may take, and the part of it besides each name.
const NAMES_BYTES_LIMIT: usize = 64 * 1024 * 1024;
const NAME_OVERHEAD_BYTES: usize = 256;
/// The memory that a message takes besides its channel and its payload.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The kinds of names that can be subscribed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Topic {
    Channel,
    Pattern,
    /// A channel of `SPUBLISH`. No pattern matches it.
    ShardChannel,
}

impl Topic {
    pub(crate) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// Who receives a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Audience {
    /// The subscribers of the channel, and of the patterns that match it.
    Channel,
    ShardChannel,
    /// Never sent. It keeps the numbers of the later variants on the wire.
    Nobody,
    /// Like `Channel`, unless a message with this [ID](super::expiries) was delivered.
    Expiry(u64),
    /// All subscribers, who are disconnected because another node's message may be lost.
    Loss,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublishedMessage {
    pub(crate) audience: Audience,
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
}

impl PublishedMessage {
    pub(crate) fn bytes(&self) -> usize {
        self.channel.len() + self.payload.len() + MESSAGE_OVERHEAD_BYTES
    }
}

/// A message for one subscriber.
#[derive(Debug)]
pub(crate) struct SubscriberDelivery {
    /// The pattern that matched, unless the subscriber named the channel.
    pub(crate) pattern: Option<Bytes>,
    pub(crate) message: Arc<PublishedMessage>,
}

/// Why a subscriber no longer receives messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// It did not read its messages.
    TooSlow,
    /// Its node did not receive a message.
    Gap,
}

struct Mailbox {
    since: Instant,
    backlog: Mutex<Backlog>,
    /// Wakes the subscriber's task.
    inbox: Arc<Inbox>,
    disconnect: Box<dyn Fn(Loss) + Send + Sync>,
}

#[derive(Default)]
struct Backlog {
    deliveries: VecDeque<SubscriberDelivery>,
    bytes: usize,
    above_soft_since: Option<Instant>,
    is_closed: bool,
}

impl Mailbox {
    fn push(&self, delivery: SubscriberDelivery, limits: &BacklogLimits) -> Result<(), Loss> {
        let mut backlog = self.backlog.lock();
        let was_empty = backlog.deliveries.is_empty();
        if limits.are_exceeded(backlog.bytes, &mut backlog.above_soft_since, Instant::now) {
            return Err(Loss::TooSlow);
        }
        if !backlog.is_closed {
            backlog.bytes += delivery.message.bytes();
            backlog.deliveries.push_back(delivery);
        }
        drop(backlog);
        if was_empty {
            self.inbox.arrive();
        }
        Ok(())
    }
}

/// Shows the size of the messages that wait for a subscriber.
#[derive(Debug, Default)]
pub(crate) struct BacklogGauge(std::sync::Weak<Mailbox>);

impl BacklogGauge {
    pub(crate) fn bytes(&self) -> usize {
        self.0.upgrade().map_or(0, |mailbox| mailbox.backlog.lock().bytes)
    }
}

/// The subscriptions of one node.
#[derive(Default)]
pub(crate) struct Subscribers {
    table: RwLock<Table, rank::Subscribers>,
    /// The number of subscribers that were disconnected because they missed a message.
    pub(crate) disconnected: Counter,
}

#[derive(Default)]
struct Table {
    last_id: u64,
    limits: BacklogLimits,
    /// For each [`Topic`], the subscribers of each name, by their identifiers.
    names: [BTreeMap<Bytes, BTreeMap<u64, Arc<Mailbox>>>; 3],
}

impl Table {
    fn for_each_receiver(&self, message: &PublishedMessage, mut visit: impl FnMut(Option<&Bytes>, &Mailbox)) {
        let topic =
            if message.audience == Audience::ShardChannel { Topic::ShardChannel } else { Topic::Channel };
        if let Some(mailboxes) = self.names[topic as usize].get(&message.channel) {
            mailboxes.values().for_each(|mailbox| visit(None, mailbox));
        }
        for (pattern, mailboxes) in
            self.names[Topic::Pattern as usize].iter().filter(|_| topic == Topic::Channel)
        {
            if glob::matches(pattern, &message.channel, false) {
                mailboxes.values().for_each(|mailbox| visit(Some(pattern), mailbox));
            }
        }
    }
}

impl Subscribers {
    /// Adds a subscriber without any subscription. `inbox` announces its messages. `disconnect` is called once
    /// if it misses one, and must not block.
    pub(crate) fn add(
        self: &Arc<Self>,
        inbox: Arc<Inbox>,
        disconnect: impl Fn(Loss) + Send + Sync + 'static,
    ) -> Subscriber {
        let mailbox = Mailbox {
            since: Instant::now(),
            backlog: Mutex::default(),
            inbox,
            disconnect: Box::new(disconnect),
        };
        let mut table = self.table.write();
        table.last_id += 1;
        Subscriber {
            subscribers: self.clone(),
            id: table.last_id,
            mailbox: mailbox.into(),
            names: Default::default(),
            names_bytes: 0,
        }
    }

    /// Queues a message for its subscribers, and returns their number.
    pub(crate) fn deliver(&self, message: &Arc<PublishedMessage>) -> usize {
        let table = self.table.read();
        let mut count = 0;
        table.for_each_receiver(message, |pattern, mailbox| {
            count += 1;
            let delivery = SubscriberDelivery { pattern: pattern.cloned(), message: message.clone() };
            if let Err(loss) = mailbox.push(delivery, &table.limits) {
                self.disconnect(mailbox, loss);
            }
        });
        count
    }

    pub(crate) fn limits(&self) -> BacklogLimits {
        self.table.read().limits
    }

    /// Sets the limits of all subscribers, including the present ones.
    pub(crate) fn set_limits(&self, limits: BacklogLimits) {
        self.table.write().limits = limits;
    }

    /// Returns how many subscribers would receive a message.
    pub(crate) fn count_receivers(&self, message: &PublishedMessage) -> usize {
        let mut count = 0;
        self.table.read().for_each_receiver(message, |_, _| count += 1);
        count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.table.read().names.iter().all(BTreeMap::is_empty)
    }

    /// Returns the number of subscribers of a name.
    pub(crate) fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.table.read().names[topic as usize].get(name).map_or(0, BTreeMap::len)
    }

    /// Returns the number of names that have a subscriber.
    pub(crate) fn count_names(&self, topic: Topic) -> usize {
        self.table.read().names[topic as usize].len()
    }

    /// Returns the names that have a subscriber and match `pattern`, each with its number of subscribers.
    pub(crate) fn list(&self, topic: Topic, pattern: &[u8]) -> Vec<(Bytes, u64)> {
        let table = self.table.read();
        let matching =
            table.names[topic as usize].iter().filter(|(name, _)| glob::matches(pattern, name, false));
        matching.map(|(name, mailboxes)| (name.clone(), mailboxes.len() as u64)).collect()
    }

    /// Disconnects the subscribers that existed at `missed_at`, when a message did not reach this node.
    pub(crate) fn disconnect_older(&self, missed_at: Instant) {
        let table = self.table.read();
        let mailboxes = table.names.iter().flat_map(BTreeMap::values).flat_map(BTreeMap::values);
        mailboxes.filter(|mailbox| mailbox.since <= missed_at).for_each(|it| self.disconnect(it, Loss::Gap));
    }

    /// Disconnects the subscribers that may receive `expired` events.
    pub(super) fn disconnect_notified(&self) {
        let table = self.table.read();
        let is_notified = |name: &[u8], topic| {
            name.starts_with(b"__key")
                || topic == Topic::Pattern && glob::matches(name, b"__keyevent@0__:expired", false)
        };
        for topic in [Topic::Channel, Topic::Pattern] {
            let notified = table.names[topic as usize].iter().filter(|(name, _)| is_notified(name, topic));
            notified
                .flat_map(|(_, mailboxes)| mailboxes.values())
                .for_each(|it| self.disconnect(it, Loss::Gap));
        }
    }

    fn disconnect(&self, mailbox: &Mailbox, loss: Loss) {
        let before = std::mem::replace(
            &mut *mailbox.backlog.lock(),
            Backlog { is_closed: true, ..Backlog::default() },
        );
        if !before.is_closed {
            self.disconnected.add(1);
            (mailbox.disconnect)(loss);
        }
    }
}

/// One subscriber. Dropping it ends its subscriptions.
pub(crate) struct Subscriber {
    subscribers: Arc<Subscribers>,
    id: u64,
    mailbox: Arc<Mailbox>,
    /// The subscribed names of each [`Topic`].
    names: [BTreeSet<Bytes>; 3],
    names_bytes: usize,
}

impl Subscriber {
    pub(crate) fn gauge(&self) -> BacklogGauge {
        BacklogGauge(Arc::downgrade(&self.mailbox))
    }

    pub(crate) fn has_room_for<'a>(&self, names: impl Iterator<Item = &'a [u8]>) -> bool {
        self.names_bytes + names.map(|name| name.len() + NAME_OVERHEAD_BYTES).sum::<usize>()
            <= NAMES_BYTES_LIMIT
    }

    pub(crate) fn subscribe(&mut self, topic: Topic, name: &[u8]) {
        let name = Bytes::copy_from_slice(name);
        let mut table = self.subscribers.table.write();
        table.names[topic as usize].entry(name.clone()).or_default().insert(self.id, self.mailbox.clone());
        if self.names[topic as usize].insert(name.clone()) {
            self.names_bytes += name.len() + NAME_OVERHEAD_BYTES;
        }
    }

    /// Ends a subscription. Messages that are queued already stay queued.
    pub(crate) fn unsubscribe(&mut self, topic: Topic, name: &[u8]) {
        let names = &mut self.subscribers.table.write().names[topic as usize];
        if self.names[topic as usize].remove(name)
            && let Some(mailboxes) = names.get_mut(name)
        {
            self.names_bytes -= name.len() + NAME_OVERHEAD_BYTES;
            mailboxes.remove(&self.id);
            if mailboxes.is_empty() {
                names.remove(name);
            }
        }
    }

    pub(crate) fn names(&self, topic: Topic) -> &BTreeSet<Bytes> {
        &self.names[topic as usize]
    }

    /// Passes the oldest messages to `receive`, until they exceed `bytes_limit`. The inbox announces any that remain.
    pub(crate) fn take(&self, bytes_limit: usize, mut receive: impl FnMut(SubscriberDelivery)) {
        let mut backlog = self.mailbox.backlog.lock();
        let mut taken = 0;
        while taken <= bytes_limit
            && let Some(delivery) = backlog.deliveries.pop_front()
        {
            taken += delivery.message.bytes();
            receive(delivery);
        }
        backlog.bytes -= taken;
        if backlog.deliveries.is_empty() {
            // A burst must not leave a large buffer with each of thousands of subscribers.
            backlog.deliveries.shrink_to(64);
        } else {
            self.mailbox.inbox.arrive();
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for topic in Topic::ALL {
            self.names(topic).clone().iter().for_each(|name| self.unsubscribe(topic, name));
        }
    }
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscriber").field("names", &self.names).finish_non_exhaustive()
    }
}
