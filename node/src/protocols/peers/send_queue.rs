//! The queue in which commands wait for one peer, and the task that sends them. Forwarding and routing share both.
//!
//! A request costs both nodes as much as many commands do, so the commands of all clients share batches. Batches
//! are held back while the peer is late, because a command that was never sent can still run elsewhere.

use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// Maximum number of times that a growing batch waits for the other tasks.
const GATHER_YIELDS: usize = 4;
/// No more batches are sent while this many await their replies.
const IN_FLIGHT_LIMIT: usize = 64;
/// Maximum time that a batch waits for the reply to an earlier one. It is short, because the peer may be far away.
pub(crate) const BATCH_DELAY: Duration = Duration::from_millis(2);

/// How a peer responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Prompt,
    /// A reply is late. Commands that need this peer wait, and the others use another.
    Late,
    /// It is not sent any commands.
    Silent,
}

/// The times after which a peer that owes a reply is [late](Health::Late) and [silent](Health::Silent).
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Patience {
    pub(crate) late: Duration,
    pub(crate) silent: Duration,
}

impl Patience {
    /// Returns the health of a peer that has owed a reply for this long.
    pub(crate) fn judge(self, owed_for: Option<Duration>) -> Health {
        match owed_for {
            Some(time) if time >= self.silent => Health::Silent,
            Some(time) if time >= self.late => Health::Late,
            _ => Health::Prompt,
        }
    }
}

/// The unsent batches for one peer, and the times of those in flight. It does no I/O, and is given the time.
#[derive(Debug)]
pub(crate) struct SendQueue<B> {
    pub(crate) patience: Patience,
    waiting: Vec<B>,
    /// When each unanswered batch was taken for sending, oldest first.
    in_flight: Vec<Instant>,
    answered_at: Option<Instant>,
    /// The number of reasons to send the peer nothing.
    suspensions: usize,
}

impl<B> SendQueue<B> {
    pub(crate) fn new(patience: Patience) -> Self {
        Self { patience, waiting: Vec::new(), in_flight: Vec::new(), answered_at: None, suspensions: 0 }
    }

    /// Returns the first unsent batch that has room, or else a new one.
    pub(crate) fn open(&mut self, has_room: impl Fn(&B) -> bool, new: impl FnOnce() -> B) -> &mut B {
        let index = self.waiting.iter().position(has_room).unwrap_or(self.waiting.len());
        if index == self.waiting.len() {
            self.waiting.push(new());
        }
        &mut self.waiting[index]
    }

    /// Returns since when the peer has owed a reply without sending any.
    fn quiet_since(&self) -> Option<Instant> {
        self.in_flight.first().map(|sent_at| self.answered_at.map_or(*sent_at, |at| at.max(*sent_at)))
    }

    pub(crate) fn health(&self, now: Instant) -> Health {
        if self.is_suspended() {
            Health::Silent
        } else {
            self.patience.judge(self.quiet_since().map(|since| now - since))
        }
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.suspensions > 0
    }

    pub(crate) fn awaits_reply(&self) -> bool {
        !self.in_flight.is_empty() || !self.waiting.is_empty()
    }

    /// Returns when the next batch may be sent, unless that depends on a reply.
    fn due_at(&self, now: Instant) -> Option<Instant> {
        let may_send = self.health(now) == Health::Prompt && self.in_flight.len() < IN_FLIGHT_LIMIT;
        may_send.then(|| self.in_flight.last().map_or(now, |sent_at| *sent_at + BATCH_DELAY))
    }

    /// Returns the batches that [`poll_batches`](Self::poll_batches) would return now.
    pub(crate) fn due(&self, now: Instant) -> &[B] {
        let is_due = self.due_at(now).is_some_and(|due_at| due_at <= now);
        let room = if is_due { IN_FLIGHT_LIMIT - self.in_flight.len() } else { 0 };
        &self.waiting[..room.min(self.waiting.len())]
    }

    /// Returns the batches to send now. Report the end of each with [`handle_end`](Self::handle_end). Those that
    /// wait for a silent peer are given back to their clients.
    pub(crate) fn poll_batches(&mut self, now: Instant) -> Vec<B> {
        if self.health(now) == Health::Silent {
            self.waiting.clear();
        }
        let count = self.due(now).len();
        self.in_flight.extend(std::iter::repeat_n(now, count));
        self.waiting.drain(..count).collect()
    }

    /// Returns when to poll again if nothing else happens.
    pub(crate) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        if self.waiting.is_empty() {
            return None;
        }
        self.due_at(now).or_else(|| self.quiet_since()?.checked_add(self.patience.silent))
    }

    /// Records the end of a batch that was taken at `sent_at`. Without an answer, the peer is
    /// [suspended](Self::suspend).
    pub(crate) fn handle_end(&mut self, sent_at: Instant, is_answered: bool, now: Instant) {
        if let Some(index) = self.in_flight.iter().position(|at| *at == sent_at) {
            self.in_flight.remove(index);
        }
        if is_answered { self.answered_at = Some(now) } else { self.suspend() }
    }

    /// Sends the peer nothing until a matching call of [`resume`](Self::resume).
    pub(crate) fn suspend(&mut self) {
        self.suspensions += 1;
        self.waiting.clear();
    }

    pub(crate) fn resume(&mut self) {
        self.suspensions = self.suspensions.saturating_sub(1);
    }
}

/// The owner of a queue, which knows how to send its batches.
pub(crate) trait BatchSender: Send + Sync {
    type Batch: Send;

    /// Calls `with` with the queue, unless that is gone.
    fn with_queue<R>(&self, with: impl FnOnce(&mut SendQueue<Self::Batch>) -> R) -> Option<R>;

    /// Returns the number of commands that are due, if it is worth waiting for more.
    fn due_commands(&self) -> usize {
        0
    }

    /// Sends a batch, answers its clients, and [reports its end](SendQueue::handle_end).
    fn deliver(
        &self,
        batch: Self::Batch,
        patience: Patience,
        taken_at: Instant,
    ) -> impl Future<Output = ()> + Send;
}

/// Sends each batch of a queue once, until the queue is gone. Notify `wake` of that, and of each new batch.
pub(crate) async fn send_batches(sender: &impl BatchSender, wake: &Notify) {
    let mut exchanges = FuturesUnordered::new();
    loop {
        gather(|| sender.due_commands()).await;
        let now = Instant::now();
        let polled =
            sender.with_queue(|queue| (queue.poll_batches(now), queue.patience, queue.poll_timeout(now)));
        let Some((batches, patience, wake_at)) = polled else { break };
        for batch in batches {
            exchanges.push(sender.deliver(batch, patience, now));
        }
        tokio::select! {
            biased;
            Some(()) = exchanges.next() => {}
            () = wake.notified() => {}
            Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
        }
    }
    while exchanges.next().await.is_some() {}
}

/// Lets the connections that are ready add to a batch, for as long as its `size` grows. A nearby peer replies so soon
/// that its batches would otherwise serve only a few clients.
pub(crate) async fn gather(size: impl Fn() -> usize) {
    let mut before = 0;
    for _ in 0..GATHER_YIELDS {
        let present = size();
        if present <= before {
            return;
        }
        before = present;
        tokio::task::yield_now().await;
    }
}
