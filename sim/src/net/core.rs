//! The state of the simulated network. The current time is passed in, and nothing here waits.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rand::rngs::SmallRng;
use serde::Serialize;
use tokio::time::Instant;

use super::cuts::Cuts;
use super::faults::{self, Fate, LinkFaults};
use super::link::Link;

/// Maximum number of datagrams in a socket's inbox. A full inbox drops new datagrams, as a kernel does.
const INBOX_DATAGRAMS_LIMIT: usize = 4_096;
/// The largest UDP payload in an Ethernet packet. Links drop longer datagrams, like routers that may not
/// fragment.
const DATAGRAM_BYTES_LIMIT: usize = 1_472;
/// Maximum number of datagrams in flight in the whole network. Further datagrams are dropped.
const IN_FLIGHT_DATAGRAMS_LIMIT: usize = 262_144;
/// Maximum number of outgoing datagrams that a stalled socket buffers until it resumes.
const OUTBOX_DATAGRAMS_LIMIT: usize = 1_024;

/// Datagram counters of the network. At the end of a run, each of the `sent + duplicated` datagrams has been
/// delivered, has been dropped for one of the listed reasons, or is still in flight.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Traffic {
    /// Handed to the network by a socket.
    pub sent: u64,
    /// Put into the inbox of a socket.
    pub delivered: u64,
    /// Total bytes of the delivered datagrams.
    pub delivered_bytes: u64,
    /// Duplicates created by the network.
    pub duplicated: u64,
    /// Corrupted by bit flips, whether already delivered or still in flight.
    pub corrupted: u64,
    /// Dropped by random packet loss.
    pub lost: u64,
    /// Dropped because the link was partitioned or an endpoint was a black hole.
    pub cut: u64,
    /// Dropped because they exceeded the MTU, which happens when peers probe for it.
    pub too_long: u64,
    /// Dropped because no socket was bound to the address, or the sender's socket was dead.
    pub unreachable: u64,
    /// Dropped because a queue was full.
    pub overflowed: u64,
}

impl Traffic {
    /// Returns the number of datagrams dropped for any reason.
    pub fn dropped(&self) -> u64 {
        self.lost + self.cut + self.too_long + self.unreachable + self.overflowed
    }
}

/// Identifies one binding of an address, so that a socket that outlives a crash does not receive its
/// successor's datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SocketId {
    pub(crate) address: SocketAddr,
    generation: u64,
}

#[derive(Debug)]
struct Inbox {
    generation: u64,
    queue: VecDeque<(SocketAddr, Bytes)>,
    reader: Option<Waker>,
    /// Set while the socket is stalled. Nothing is read then, and outgoing datagrams wait here.
    stalled: Option<VecDeque<(SocketAddr, Bytes)>>,
}

#[derive(Debug)]
struct Datagram {
    from: SocketAddr,
    to: SocketAddr,
    payload: Bytes,
}

/// The result of trying to deliver the next datagram.
#[derive(Debug)]
pub(crate) enum Step {
    NothingDue,
    Dropped,
    /// The datagram is in the inbox of `to`. The caller must wake `reader` after releasing the lock.
    Delivered {
        from: SocketAddr,
        to: SocketAddr,
        bytes: usize,
        reader: Option<Waker>,
    },
}

#[derive(Debug)]
pub(crate) struct Core {
    rng: SmallRng,
    faults: LinkFaults,
    links: BTreeMap<(SocketAddr, SocketAddr), Link>,
    pub(crate) cuts: Cuts,
    inboxes: BTreeMap<SocketAddr, Inbox>,
    /// Ordered by deadline, then by send order. Datagrams are always delivered in this order.
    in_flight: BTreeMap<(Instant, u64), Datagram>,
    sequence: u64,
    generations: u64,
    traffic: Traffic,
    deepest_inbox: usize,
}

impl Core {
    pub(crate) fn new(rng: SmallRng) -> Self {
        Self {
            rng,
            faults: LinkFaults::NONE,
            links: BTreeMap::new(),
            cuts: Cuts::default(),
            inboxes: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sequence: 0,
            generations: 0,
            traffic: Traffic::default(),
            deepest_inbox: 0,
        }
    }

    pub(crate) fn set_faults(&mut self, faults: LinkFaults) {
        self.faults = faults;
    }

    pub(crate) fn set_link_faults(&mut self, from: SocketAddr, to: SocketAddr, faults: Option<LinkFaults>) {
        self.links.entry((from, to)).or_default().faults = faults;
    }

    pub(crate) fn set_bandwidth(&mut self, from: SocketAddr, to: SocketAddr, bandwidth: Option<NonZeroU64>) {
        self.links.entry((from, to)).or_default().bandwidth = bandwidth;
    }

    pub(crate) fn clear_link_faults(&mut self) {
        self.links.values_mut().for_each(|link| (link.faults, link.bandwidth) = (None, None));
    }

    pub(crate) fn link_bytes(&self, from: SocketAddr, to: SocketAddr) -> u64 {
        self.links.get(&(from, to)).map_or(0, |link| link.bytes)
    }

    /// Returns whether there are no partitions, black holes, stalls or per-link faults.
    pub(crate) fn is_calm(&self) -> bool {
        self.cuts.is_whole()
            && self.links.values().all(|link| link.faults.is_none() && link.bandwidth.is_none())
            && self.inboxes.values().all(|inbox| inbox.stalled.is_none())
    }

    /// Returns whether links lose datagrams, which also limits their throughput.
    pub(crate) fn is_lossy(&self) -> bool {
        self.faults.loss_share + self.faults.corrupt_share > 0.0
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.traffic
    }

    pub(crate) fn deepest_inbox(&self) -> usize {
        self.deepest_inbox
    }

    /// Binds an address. Returns `None` if it is in use.
    pub(crate) fn bind(&mut self, address: SocketAddr) -> Option<SocketId> {
        if self.inboxes.contains_key(&address) {
            return None;
        }
        self.generations += 1;
        let generation = self.generations;
        let inbox = Inbox { generation, queue: VecDeque::new(), reader: None, stalled: None };
        self.inboxes.insert(address, inbox);
        Some(SocketId { address, generation })
    }

    pub(crate) fn unbind(&mut self, socket: SocketId) {
        if self.inbox(socket).is_some() {
            self.inboxes.remove(&socket.address);
        }
    }

    /// Frees the address immediately. The socket that held it can never send or receive again.
    pub(crate) fn kill(&mut self, address: SocketAddr) {
        self.inboxes.remove(&address);
    }

    pub(crate) fn send(&mut self, now: Instant, socket: SocketId, to: SocketAddr, payload: Bytes) {
        self.traffic.sent += 1;
        let Some(inbox) = self.inbox(socket) else {
            self.traffic.unreachable += 1;
            return;
        };
        match &mut inbox.stalled {
            None => self.route(now, socket.address, to, payload),
            Some(outbox) if outbox.len() < OUTBOX_DATAGRAMS_LIMIT => outbox.push_back((to, payload)),
            Some(_) => self.traffic.overflowed += 1,
        }
    }

    fn route(&mut self, now: Instant, from: SocketAddr, to: SocketAddr, payload: Bytes) {
        if self.cuts.blocks(from, to) {
            self.traffic.cut += 1;
            return;
        }
        if payload.len() > DATAGRAM_BYTES_LIMIT {
            self.traffic.too_long += 1;
            return;
        }
        let link = self.links.entry((from, to)).or_default();
        let Some(sent) = link.transmit(now, payload.len()) else {
            self.traffic.overflowed += 1;
            return;
        };
        let Fate::Arrives(arrival) = link.faults.as_ref().unwrap_or(&self.faults).fate(&mut self.rng) else {
            self.traffic.lost += 1;
            return;
        };
        let deadline = link.deadline(sent, arrival);
        if let Some(delay) = arrival.duplicate_delay {
            self.traffic.duplicated += 1;
            self.launch(sent + delay, Datagram { from, to, payload: payload.clone() });
        }
        let payload = if arrival.corrupt { self.corrupted(&payload) } else { payload };
        self.launch(deadline, Datagram { from, to, payload });
    }

    fn corrupted(&mut self, payload: &Bytes) -> Bytes {
        self.traffic.corrupted += 1;
        let mut copy = payload.to_vec();
        faults::corrupt(&mut copy, &mut self.rng);
        copy.into()
    }

    fn launch(&mut self, deadline: Instant, datagram: Datagram) {
        if self.in_flight.len() >= IN_FLIGHT_DATAGRAMS_LIMIT {
            self.traffic.overflowed += 1;
            return;
        }
        self.sequence += 1;
        self.in_flight.insert((deadline, self.sequence), datagram);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.in_flight.first_key_value().map(|((deadline, _), _)| *deadline)
    }

    /// Delivers or drops the next datagram that is due.
    pub(crate) fn deliver_next(&mut self, now: Instant) -> Step {
        match self.in_flight.first_entry() {
            Some(entry) if entry.key().0 <= now => {
                let Datagram { from, to, payload } = entry.remove();
                self.arrive(from, to, payload)
            }
            _ => Step::NothingDue,
        }
    }

    fn arrive(&mut self, from: SocketAddr, to: SocketAddr, payload: Bytes) -> Step {
        let Some(inbox) = self.inboxes.get_mut(&to) else {
            self.traffic.unreachable += 1;
            return Step::Dropped;
        };
        if inbox.queue.len() >= INBOX_DATAGRAMS_LIMIT {
            self.traffic.overflowed += 1;
            return Step::Dropped;
        }
        let bytes = payload.len();
        inbox.queue.push_back((from, payload));
        self.deepest_inbox = self.deepest_inbox.max(inbox.queue.len());
        self.traffic.delivered += 1;
        self.traffic.delivered_bytes += bytes as u64;
        let reader = if inbox.stalled.is_none() { inbox.reader.take() } else { None };
        Step::Delivered { from, to, bytes, reader }
    }

    /// Polls for a datagram. A dead socket stays pending forever, because a crashed node must not react to
    /// its own crash.
    pub(crate) fn poll_receive(&mut self, socket: SocketId, cx: &Context<'_>) -> Poll<(SocketAddr, Bytes)> {
        let Some(inbox) = self.inbox(socket) else { return Poll::Pending };
        if inbox.stalled.is_none()
            && let Some(datagram) = inbox.queue.pop_front()
        {
            return Poll::Ready(datagram);
        }
        inbox.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(crate) fn stall(&mut self, address: SocketAddr) {
        if let Some(inbox) = self.inboxes.get_mut(&address) {
            inbox.stalled.get_or_insert_default();
        }
    }

    /// Sends the buffered datagrams of a stalled socket, and returns the waker of its reader.
    pub(crate) fn resume(&mut self, now: Instant, address: SocketAddr) -> Option<Waker> {
        let inbox = self.inboxes.get_mut(&address)?;
        let outbox = inbox.stalled.take()?;
        let reader = inbox.reader.take();
        for (to, payload) in outbox {
            self.route(now, address, to, payload);
        }
        reader
    }

    fn inbox(&mut self, socket: SocketId) -> Option<&mut Inbox> {
        self.inboxes.get_mut(&socket.address).filter(|inbox| inbox.generation == socket.generation)
    }
}
