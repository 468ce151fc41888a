//! One node's requests to the group: the operations that wait to be sent, and the leases of its claims.
//!
//! A caller [submits](Client::submit) an operation. The sender [takes](Client::take_batch) a batch, and then
//! calls one of [`finish`](Client::finish), [`give_back`](Client::give_back) and [`abandon`](Client::abandon)
//! before it takes the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{Notify, oneshot};

use super::LockUsage;
use super::command::{Operation, Outcome};

/// The maximum number of operations that wait to be sent, apart from renewals and releases.
const QUEUE_LIMIT: usize = 100_000;
const BATCH_OPERATIONS_LIMIT: usize = 1024;
/// The size at which a batch ends. Its last operation may exceed it.
const BATCH_BYTES: usize = 256 * 1024;

/// A reading of the clocks by which a holder counts its lease.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Moment {
    pub(crate) steady_ms: u64,
    /// The wall clock, if the steady clock stops while the machine is suspended. Otherwise zero.
    pub(crate) wall_ms: u64,
}

impl Moment {
    fn since(self, earlier: Self) -> u64 {
        self.steady_ms.saturating_sub(earlier.steady_ms).max(self.wall_ms.saturating_sub(earlier.wall_ms))
    }
}

/// The state of a claim, as far as its node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Waiting,
    Held { token: u64, remaining_ms: u64 },
    Gone,
}

#[derive(Debug)]
struct Claim {
    lease_ms: u64,
    /// When the last operation that the group has confirmed for this claim was first sent.
    confirmed: Option<Moment>,
    token: Option<u64>,
    /// Whether a guard has been valid. Its lease then cannot be resumed once it has ended.
    is_guarded: bool,
    /// The steady time of the next renewal, unless one is in flight.
    renewal_ms: Option<u64>,
    changed: Arc<Notify>,
}

#[derive(Debug)]
struct Pending {
    operation: Operation,
    /// Dropping the sender tells the caller that the outcome is unknown.
    reply: Option<oneshot::Sender<Outcome>>,
}

/// The operations of the batch in flight, by ticket.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) sequence: u64,
    sent: Moment,
    pending: Vec<(u64, Pending)>,
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    /// The latest ticket, claim number, owner number or sequence number.
    counter: u64,
    queue: BTreeMap<u64, Pending>,
    claims: BTreeMap<u64, Claim>,
    /// The claims without a token.
    waiting: BTreeSet<u64>,
    /// The steady time of each claim's next renewal, with its number.
    renewals: BTreeSet<(u64, u64)>,
    pub(crate) usage: LockUsage,
}

impl InFlight {
    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.pending.iter().map(|(_, pending)| pending.operation.clone()).collect()
    }

    /// Returns whether a caller waits for an operation that cannot be repeated in another batch.
    pub(crate) fn is_awaited(&self) -> bool {
        self.pending.iter().any(|(_, pending)| !pending.is_repeatable() && !pending.is_cancelled())
    }
}

impl Pending {
    fn is_repeatable(&self) -> bool {
        matches!(self.operation, Operation::Renew(_) | Operation::Release(_))
    }

    fn is_cancelled(&self) -> bool {
        !self.is_repeatable() && self.reply.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}

impl Client {
    pub(crate) fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Queues the operation that `make` returns for a new ticket, which is also the number of a new claim.
    /// Returns `None` if the queue is full.
    pub(crate) fn submit(
        &mut self,
        make: impl FnOnce(u64) -> Operation,
    ) -> Option<(u64, oneshot::Receiver<Outcome>)> {
        if self.queue.len() >= QUEUE_LIMIT {
            return None;
        }
        let ticket = self.next_number();
        let (reply, outcome) = oneshot::channel();
        let operation = make(ticket);
        if let Operation::Acquire(_, acquire) = &operation {
            let lease_ms = acquire.lease_ms;
            let changed = Arc::default();
            let claim = Claim {
                lease_ms,
                confirmed: None,
                token: None,
                is_guarded: false,
                renewal_ms: None,
                changed,
            };
            self.claims.insert(ticket, claim);
        }
        self.queue.insert(ticket, Pending { operation, reply: Some(reply) });
        Some((ticket, outcome))
    }

    /// Removes an operation from the queue. Returns whether it was there, and so has certainly had no effect.
    pub(crate) fn cancel(&mut self, ticket: u64) -> bool {
        self.queue.remove(&ticket).is_some()
    }

    /// Gives up a claim. Returns a receiver for the group's confirmation, if the group may know the claim.
    pub(crate) fn release(&mut self, number: u64) -> Option<oneshot::Receiver<Outcome>> {
        self.forget(number)?;
        if self.cancel(number) {
            return None;
        }
        let ticket = self.next_number();
        let (reply, outcome) = oneshot::channel();
        self.queue.insert(ticket, Pending { operation: Operation::Release(number), reply: Some(reply) });
        Some(outcome)
    }

    /// Gives up all claims, because the node stops or the group no longer exists.
    pub(crate) fn release_all(&mut self) -> Vec<oneshot::Receiver<Outcome>> {
        let numbers = Vec::from_iter(self.claims.keys().copied());
        numbers.into_iter().filter_map(|number| self.release(number)).collect()
    }

    fn forget(&mut self, number: u64) -> Option<Claim> {
        let claim = self.claims.remove(&number)?;
        self.waiting.remove(&number);
        claim.renewal_ms.map(|due_ms| self.renewals.remove(&(due_ms, number)));
        claim.changed.notify_waiters();
        Some(claim)
    }

    /// Returns the signal for changes of a claim's [standing](Self::standing), other than by time.
    pub(crate) fn changes(&self, number: u64) -> Arc<Notify> {
        self.claims.get(&number).map_or_default(|claim| claim.changed.clone())
    }

    /// Returns the state of a claim. A claim that was once reported as held is released when its lease ends.
    pub(crate) fn standing(&mut self, number: u64, now: Moment) -> Standing {
        let Some(claim) = self.claims.get_mut(&number) else { return Standing::Gone };
        let remaining_ms =
            claim.confirmed.map_or(0, |confirmed| claim.lease_ms.saturating_sub(now.since(confirmed)));
        match claim.token {
            Some(token) if remaining_ms > 0 => {
                self.usage.acquired += u64::from(!std::mem::replace(&mut claim.is_guarded, true));
                Standing::Held { token, remaining_ms }
            }
            _ if claim.is_guarded => {
                self.usage.lost += 1;
                self.release(number);
                Standing::Gone
            }
            // The next renewal shows whether the claim still exists.
            _ => Standing::Waiting,
        }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Records that the group has granted a claim its lock.
    pub(crate) fn handle_grant(&mut self, number: u64, token: u64) {
        if let Some(claim) = self.claims.get_mut(&number) {
            claim.token = Some(token);
            claim.changed.notify_waiters();
            self.waiting.remove(&number);
        }
    }

    /// Returns the milliseconds until there is something to send, or `None` if only a new request can cause that.
    pub(crate) fn idle_ms(&self, now: Moment) -> Option<u64> {
        let renewal = self.renewals.first().map(|(due_ms, _)| due_ms.saturating_sub(now.steady_ms));
        if self.queue.is_empty() { renewal } else { Some(0) }
    }

    /// Takes the due renewals and the oldest operations. Leases count from `now`.
    pub(crate) fn take_batch(&mut self, now: Moment) -> Option<InFlight> {
        let mut pending = Vec::new();
        let mut bytes = 0;
        while pending.len() < BATCH_OPERATIONS_LIMIT
            && let Some(&(_, number)) = self.renewals.first().filter(|(due_ms, _)| *due_ms <= now.steady_ms)
        {
            self.schedule(number, None);
            if !self.has_lapsed(number, now) {
                pending.push((number, Pending { operation: Operation::Renew(number), reply: None }));
            }
        }
        while pending.len() < BATCH_OPERATIONS_LIMIT
            && bytes < BATCH_BYTES
            && let Some((ticket, next)) = self.queue.pop_first()
        {
            bytes += next.operation.bytes();
            pending.extend((!next.is_cancelled()).then_some((ticket, next)));
        }
        (!pending.is_empty()).then(|| InFlight { sequence: self.next_number(), sent: now, pending })
    }

    fn has_lapsed(&mut self, number: u64, now: Moment) -> bool {
        self.claims.get(&number).is_none_or(|claim| claim.is_guarded)
            && self.standing(number, now) == Standing::Gone
    }

    fn schedule(&mut self, number: u64, due_ms: Option<u64>) {
        let Some(claim) = self.claims.get_mut(&number) else { return };
        if let Some(before_ms) = std::mem::replace(&mut claim.renewal_ms, due_ms) {
            self.renewals.remove(&(before_ms, number));
        }
        self.renewals.extend(due_ms.map(|due_ms| (due_ms, number)));
    }

    /// Records the outcomes of a batch, and passes them to its callers.
    pub(crate) fn finish(&mut self, batch: InFlight, outcomes: Vec<Outcome>, now: Moment) {
        for ((_, Pending { operation, reply }), outcome) in batch.pending.into_iter().zip(outcomes) {
            if let Operation::Acquire(number, _) | Operation::Renew(number) = operation {
                self.handle_outcome(number, &outcome, batch.sent, now);
            }
            let is_new = matches!(operation, Operation::Acquire(..));
            self.usage.contended += u64::from(is_new && matches!(outcome, Outcome::Waiting | Outcome::Taken));
            self.usage.deadlocks += u64::from(matches!(outcome, Outcome::Deadlock(_)));
            self.usage.conflicts += u64::from(outcome == Outcome::Conflict);
            // The caller may have given up.
            let _ = reply.map(|reply| reply.send(outcome));
        }
    }

    fn handle_outcome(&mut self, number: u64, outcome: &Outcome, sent: Moment, now: Moment) {
        if self.has_lapsed(number, now) {
            return;
        }
        if !matches!(outcome, Outcome::Held(_) | Outcome::Waiting) {
            self.usage.lost += u64::from(self.forget(number).is_some_and(|claim| claim.is_guarded));
            return;
        }
        let Some(claim) = self.claims.get_mut(&number) else { return };
        claim.confirmed = Some(sent);
        claim.changed.notify_waiters();
        // A grant can overtake the reply to the request.
        self.waiting.extend(claim.token.is_none().then_some(number));
        let due_ms = sent.steady_ms + claim.lease_ms / 3;
        self.schedule(number, Some(due_ms));
        if let Outcome::Held(token) = outcome {
            self.handle_grant(number, *token);
        }
    }

    /// Queues the operations of a batch that has certainly had no effect again.
    pub(crate) fn give_back(&mut self, batch: InFlight) {
        for (ticket, pending) in batch.pending {
            match pending.operation {
                Operation::Renew(number) => self.schedule(number, Some(0)),
                // The claim was given up meanwhile, and its release is queued.
                Operation::Acquire(number, _) if !self.claims.contains_key(&number) => {}
                _ => _ = self.queue.insert(ticket, pending),
            }
        }
    }

    /// Gives up on a batch whose outcome is unknown. Only renewals and releases are sent again.
    pub(crate) fn abandon(&mut self, mut batch: InFlight) {
        batch.pending.retain(|(_, pending)| pending.is_repeatable());
        self.give_back(batch);
    }

    /// Drops the releases that wait to be sent, because the group no longer exists.
    pub(crate) fn drop_releases(&mut self) {
        self.queue.retain(|_, pending| !pending.is_repeatable());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_group::command::{Acquire, Commit, Name};

    fn at(steady_ms: u64) -> Moment {
        Moment { steady_ms, wall_ms: 0 }
    }

    /// Returns a client whose request with a lease of 300 ms was sent at 0, and answered at 50.
    fn answered(outcome: Outcome) -> (Client, u64) {
        let mut client = Client::default();
        let name = Name { is_election: false, key: "a".into() };
        let request = Acquire {
            name,
            owner: 0,
            is_shared: false,
            lease_ms: 300,
            may_wait: true,
            info: "".into(),
            quarantine_ms: 0,
        };
        let (number, _reply) = client.submit(|number| Operation::Acquire(number, request)).unwrap();
        let batch = client.take_batch(at(0)).unwrap();
        client.finish(batch, vec![outcome], at(50));
        (client, number)
    }

    #[test]
    fn lease_counts_from_before_the_request_and_is_not_resumed() {
        let (mut client, number) = answered(Outcome::Held(7));
        assert_eq!(client.standing(number, at(50)), Standing::Held { token: 7, remaining_ms: 250 });
        assert_eq!(client.idle_ms(at(50)), Some(50));
        let renewal = client.take_batch(at(100)).unwrap();
        client.finish(renewal, vec![Outcome::Held(7)], at(300));
        assert_eq!((client.standing(number, at(300)), client.usage.lost), (Standing::Gone, 1));
        assert_eq!(client.take_batch(at(300)).unwrap().operations(), [Operation::Release(number)]);
    }

    #[test]
    fn wall_clock_ends_a_lease_while_the_steady_clock_is_suspended() {
        let (mut client, number) = answered(Outcome::Held(7));
        assert!(matches!(client.standing(number, at(60)), Standing::Held { .. }));
        assert_eq!(client.standing(number, Moment { steady_ms: 60, wall_ms: 300 }), Standing::Gone);
    }

    #[test]
    fn late_grant_counts_only_after_a_renewal() {
        let (mut client, number) = answered(Outcome::Waiting);
        client.handle_grant(number, 7);
        assert_eq!(client.standing(number, at(400)), Standing::Waiting);
        let renewal = client.take_batch(at(400)).unwrap();
        client.finish(renewal, vec![Outcome::Held(7)], at(410));
        assert_eq!(client.standing(number, at(410)), Standing::Held { token: 7, remaining_ms: 290 });
    }

    #[test]
    fn commit_with_an_unknown_outcome_is_not_sent_again() {
        let (mut client, number) = answered(Outcome::Held(7));
        client.release(number);
        let (ticket, mut reply) = client.submit(|_| Operation::Commit(Commit::default())).unwrap();
        let batch = client.take_batch(at(60)).unwrap();
        assert!(batch.is_awaited());
        client.abandon(batch);
        assert!(reply.try_recv().is_err() && !client.cancel(ticket));
        assert_eq!(client.take_batch(at(70)).unwrap().operations(), [Operation::Release(number)]);
    }
}
