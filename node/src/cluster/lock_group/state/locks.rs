//! Fair read-write locks. A *claim* is one request: it waits for its lock or holds it, and always has a lease.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{EarlierGuards, STATE_BYTES_LIMIT, State, quarantine};
use crate::cluster::lock_group::command::{Acquire, ClaimId, LeaderStamp, Leased, Name, Outcome};

/// The memory that a claim takes besides its name and information.
const CLAIM_BYTES: usize = 512;
/// The maximum number of locks by which a deadlock is reported.
const CYCLE_LIMIT: usize = 8;

/// Identifies an owner by the incarnation of its node, and its number there.
type Owner = (u64, u64);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claim {
    name: Name,
    owner: Owner,
    pub(super) is_shared: bool,
    pub(super) info: Bytes,
    lease_ms: u64,
    /// The number of the current lease.
    pub(super) lease: u64,
    /// The number of the first lease, which orders the claims by their commits.
    pub(super) order: u64,
    /// The fencing token, once the claim holds its lock.
    pub(super) token: Option<u64>,
    has_waited: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Lock {
    pub(super) holders: BTreeSet<(Owner, ClaimId)>,
    /// The number of exclusive claims among the holders. If there are any, all holders have the same owner.
    writers: usize,
    pub(super) waiters: BTreeMap<u64, ClaimId>,
}

/// The claims, and indexes that are derived from them.
#[derive(Debug, Clone, Default)]
pub(super) struct Locks {
    pub(super) claims: BTreeMap<ClaimId, Claim>,
    pub(super) by_name: BTreeMap<Name, Lock>,
    /// The lock that each waiting owner waits for.
    pub(super) waits: BTreeMap<Owner, Name>,
    /// The numbers of the claims that hold a lock after waiting, by node and token.
    pub(super) grants: BTreeMap<(u64, u64), u64>,
}

impl Lock {
    fn admits(&self, is_shared: bool) -> bool {
        self.holders.is_empty() || is_shared && self.writers == 0
    }

    fn claim_of(&self, owner: Owner) -> Option<ClaimId> {
        self.holders.range((owner, (0, 0))..).next().filter(|(holder, _)| *holder == owner).map(|(_, id)| *id)
    }
}

impl Locks {
    /// Returns the locks that would form a cycle if `owner` waited for `name`.
    ///
    /// The first waiter of a lock conflicts with all of its holders, and the other waiters wait for the first.
    /// The search therefore needs only the edges from waiters to holders.
    fn cycle(&self, owner: Owner, name: &Name) -> Option<Vec<Bytes>> {
        let mut reached_from: BTreeMap<&Name, Option<&Name>> = BTreeMap::from([(name, None)]);
        let mut open = VecDeque::from([name]);
        while let Some(at) = open.pop_front() {
            for (holder, _) in self.by_name.get(at).into_iter().flat_map(|lock| &lock.holders) {
                if *holder == owner {
                    let path = std::iter::successors(Some(at), |at| *reached_from.get(at)?);
                    let mut cycle = Vec::from_iter(path.map(|name| name.key.clone()));
                    cycle.reverse();
                    cycle.drain((CYCLE_LIMIT - 1).min(cycle.len() - 1)..cycle.len() - 1);
                    return Some(cycle);
                }
                if let Some(next) = self.waits.get(holder).filter(|next| !reached_from.contains_key(next)) {
                    reached_from.insert(next, Some(at));
                    open.push_back(next);
                }
            }
        }
        None
    }
}

impl Claim {
    fn outcome(&self) -> Outcome {
        self.token.map_or(Outcome::Waiting, Outcome::Held)
    }
}

fn claim_bytes(name: &Name, info: &[u8]) -> usize {
    CLAIM_BYTES + name.key.len() + info.len()
}

impl State {
    pub(super) fn acquire(&mut self, id: ClaimId, request: &Acquire, stamp: LeaderStamp) -> Outcome {
        if let Some(claim) = self.locks.claims.get(&id) {
            return claim.outcome();
        }
        let owner = (id.0, request.owner);
        let token = match self.admit(owner, request, stamp) {
            Ok(token) => token,
            Err(refusal) => return refusal,
        };
        let lease = self.start_lease(Leased::Claim(id), request.lease_ms);
        let claim = Claim {
            name: request.name.clone(),
            owner,
            is_shared: request.is_shared,
            info: request.info.clone(),
            lease_ms: request.lease_ms,
            lease,
            order: lease,
            token,
            has_waited: token.is_none(),
        };
        let outcome = claim.outcome();
        self.insert_claim(id, claim);
        outcome
    }

    /// Returns the token with which a request holds its lock at once, or `None` if it has to wait.
    fn admit(&mut self, owner: Owner, request: &Acquire, stamp: LeaderStamp) -> Result<Option<u64>, Outcome> {
        if self.head.guards != EarlierGuards::Nowhere {
            quarantine(request.quarantine_ms, stamp).map_or(Ok(()), Err)?;
        }
        if self.bytes + claim_bytes(&request.name, &request.info) > STATE_BYTES_LIMIT {
            return Err(Outcome::Full);
        }
        let Some(lock) = self.locks.by_name.get(&request.name) else {
            return Ok(Some(self.next_token(stamp.now_us)));
        };
        if let Some(held) = lock.claim_of(owner).and_then(|id| self.locks.claims.get(&id)) {
            return if request.is_shared || lock.writers > 0 {
                Ok(held.token)
            } else {
                Err(Outcome::Upgrade)
            };
        }
        if lock.waiters.is_empty() && lock.admits(request.is_shared) {
            return Ok(Some(self.next_token(stamp.now_us)));
        }
        if !request.may_wait {
            return Err(Outcome::Taken);
        }
        if self.locks.waits.contains_key(&owner) {
            return Err(Outcome::OwnerWaits);
        }
        self.locks.cycle(owner, &request.name).map_or(Ok(None), |cycle| Err(Outcome::Deadlock(cycle)))
    }

    pub(super) fn renew(&mut self, id: ClaimId) -> Outcome {
        let Some(lease_ms) = self.locks.claims.get(&id).map(|claim| claim.lease_ms) else {
            return Outcome::Gone;
        };
        let lease = self.start_lease(Leased::Claim(id), lease_ms);
        let Some(claim) = self.locks.claims.get_mut(&id) else { return Outcome::Gone };
        self.timers.cancel(std::mem::replace(&mut claim.lease, lease));
        claim.outcome()
    }

    pub(super) fn release(&mut self, id: ClaimId, now_us: u64) -> Outcome {
        if let Some(claim) = self.remove_claim(id) {
            self.timers.cancel(claim.lease);
            self.serve_waiters(&claim.name, now_us);
        }
        Outcome::Gone
    }

    pub(super) fn expire_claim(&mut self, id: ClaimId, lease: u64, now_us: u64) {
        if self.locks.claims.get(&id).is_some_and(|claim| claim.lease == lease) {
            self.release(id, now_us);
        }
    }

    pub(super) fn discard_claims(&mut self) {
        for claim in std::mem::take(&mut self.locks).claims.values() {
            self.timers.cancel(claim.lease);
            self.bytes -= claim_bytes(&claim.name, &claim.info);
        }
    }

    /// Grants a lock to its first waiters. They keep the leases of their last renewals.
    fn serve_waiters(&mut self, name: &Name, now_us: u64) {
        while let Some(id) = self.next_holder(name) {
            let Some(claim) = self.remove_claim(id) else { return };
            let token = Some(self.next_token(now_us));
            self.insert_claim(id, Claim { token, ..claim });
        }
    }

    fn next_holder(&self, name: &Name) -> Option<ClaimId> {
        let lock = self.locks.by_name.get(name)?;
        let (_, id) = lock.waiters.first_key_value()?;
        lock.admits(self.locks.claims.get(id)?.is_shared).then_some(*id)
    }

    pub(super) fn insert_claim(&mut self, id: ClaimId, claim: Claim) {
        self.bytes += claim_bytes(&claim.name, &claim.info);
        let lock = self.locks.by_name.entry(claim.name.clone()).or_default();
        if let Some(token) = claim.token {
            lock.holders.insert((claim.owner, id));
            lock.writers += usize::from(!claim.is_shared);
            self.locks.grants.extend(claim.has_waited.then_some(((id.0, token), id.1)));
        } else {
            lock.waiters.insert(claim.order, id);
            self.locks.waits.insert(claim.owner, claim.name.clone());
        }
        self.locks.claims.insert(id, claim);
    }

    fn remove_claim(&mut self, id: ClaimId) -> Option<Claim> {
        let claim = self.locks.claims.remove(&id)?;
        self.bytes -= claim_bytes(&claim.name, &claim.info);
        let lock = self.locks.by_name.get_mut(&claim.name)?;
        if let Some(token) = claim.token {
            lock.holders.remove(&(claim.owner, id));
            lock.writers -= usize::from(!claim.is_shared);
            if claim.has_waited {
                self.locks.grants.remove(&(id.0, token));
            }
        } else {
            lock.waiters.remove(&claim.order);
            self.locks.waits.remove(&claim.owner);
        }
        if lock.holders.is_empty() && lock.waiters.is_empty() {
            self.locks.by_name.remove(&claim.name);
        }
        Some(claim)
    }
}
