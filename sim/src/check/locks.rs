//! The promises of locks: exclusion, rising tokens, order, and real deadlocks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rumour::locks::{Guard, LockInfo};
use tokio::time::Instant;

/// A broken rule, and the details.
pub(crate) type Broken = (&'static str, String);

const RISING: &str = "fencing tokens rise";

/// How long a grant is valid.
pub(crate) enum Validity {
    /// For as long as this guard exists and says so.
    Guard(Weak<Guard>),
    /// Until this time, or until the reference is dropped. Redis clients count their leases themselves.
    Until(Weak<Instant>),
}

/// A lock that a client has just been granted.
pub(crate) struct Grant {
    pub(crate) owner: u64,
    pub(crate) is_shared: bool,
    pub(crate) token: Option<u64>,
    pub(crate) validity: Validity,
}

/// An owner that has asked for a second lock.
struct Wait {
    owner: u64,
    holds: Bytes,
    asks_for: Bytes,
    /// When the group confirmed that the first lock is released.
    ended: Option<Instant>,
}

#[derive(Default)]
struct Lock {
    grants: Vec<Grant>,
    /// The highest token of any earlier grant, and of an exclusive one, each with its owner.
    highest: [(u64, u64); 2],
}

/// Everything that the clients have been told about locks.
#[derive(Default)]
pub(crate) struct LockModel {
    locks: BTreeMap<Bytes, Lock>,
    waits: Vec<Wait>,
    /// The latest token after each entry that some voter was seen to have applied last.
    applied: BTreeMap<(u64, u64), u64>,
}

impl Validity {
    fn holds(&self) -> bool {
        match self {
            Self::Guard(guard) => guard.upgrade().is_some_and(|guard| guard.is_held()),
            Self::Until(end) => end.upgrade().is_some_and(|end| Instant::now() < *end),
        }
    }
}

impl From<&Arc<Guard>> for Validity {
    fn from(guard: &Arc<Guard>) -> Self {
        Self::Guard(Arc::downgrade(guard))
    }
}

impl LockModel {
    /// Checks a grant against the earlier ones. A guard never becomes valid again, so each overlap shows here.
    pub(crate) fn grant(&mut self, name: &Bytes, new: Grant) -> Result<(), Broken> {
        let lock = self.locks.entry(name.clone()).or_default();
        lock.grants.retain(|grant| grant.validity.holds());
        if !new.validity.holds() {
            return Ok(());
        }
        let conflicts = |other: &&Grant| other.owner != new.owner && !(other.is_shared && new.is_shared);
        if let Some(other) = lock.grants.iter().find(conflicts) {
            let detail = format!("{name:?} is held with the tokens {:?} and {:?}", other.token, new.token);
            lock.grants.push(new);
            return Err(("conflicting guards are never valid at once", detail));
        }
        if let Some(token) = new.token {
            let (highest, owner) = lock.highest[usize::from(new.is_shared)];
            if token < highest || token == highest && owner != new.owner {
                return Err((RISING, format!("{name:?} was granted with {token} after {highest}")));
            }
            for highest in &mut lock.highest[..2 - usize::from(new.is_shared)] {
                *highest = (*highest).max((token, new.owner));
            }
        }
        lock.grants.push(new);
        Ok(())
    }

    /// Records that an owner asks for a second lock. Returns the number of the record.
    pub(crate) fn begin_wait(&mut self, owner: u64, holds: &Bytes, asks_for: &Bytes) -> usize {
        self.waits.push(Wait { owner, holds: holds.clone(), asks_for: asks_for.clone(), ended: None });
        self.waits.len() - 1
    }

    pub(crate) fn end_wait(&mut self, number: usize) {
        self.waits[number].ended = Some(Instant::now());
    }

    /// Checks the cycle that was reported to the wait with this number, which began at `began`.
    pub(crate) fn deadlock(&self, number: usize, began: Instant, cycle: &[Bytes]) -> Result<(), Broken> {
        let own = &self.waits[number];
        let is_edge = |pair: &[Bytes]| {
            let others = self.waits.iter().filter(|wait| wait.owner != own.owner);
            let mut current = others.filter(|wait| wait.ended.is_none_or(|ended| ended >= began));
            current.any(|wait| wait.holds == pair[0] && wait.asks_for == pair[1])
        };
        let is_closed = cycle.first() == Some(&own.asks_for) && cycle.last() == Some(&own.holds);
        if is_closed && cycle.windows(2).all(is_edge) {
            Ok(())
        } else {
            Err(("reported deadlocks are real", format!("{cycle:?} for a holder of {:?}", own.holds)))
        }
    }

    /// Checks that the voters have the same token after the same entry.
    pub(crate) fn applied(&mut self, position: (u64, u64), token: u64) -> Result<(), Broken> {
        match *self.applied.entry(position).or_insert(token) {
            other if other == token => Ok(()),
            other => Err((
                "voters apply entries alike",
                format!("the tokens {token} and {other} after {position:?}"),
            )),
        }
    }
}

/// Checks that no request has overtaken a waiter. This holds for locks that no owner re-enters.
pub(crate) fn check_order(lock: &LockInfo) -> Result<(), Broken> {
    let last_holder = lock.holders.iter().map(|holder| holder.number).max();
    let waiters = Vec::from_iter(lock.waiters.iter().map(|waiter| waiter.number));
    if waiters.is_sorted()
        && waiters.first().is_none_or(|first| Some(*first) > last_holder)
        && last_holder.is_some()
    {
        Ok(())
    } else {
        Err(("waiters are served in order", format!("{lock:?}")))
    }
}
