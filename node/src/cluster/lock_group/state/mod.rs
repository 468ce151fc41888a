//! The replicated state: sessions, locks and keys.

mod comparison;
mod keys;
mod locks;
mod queries;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::Image;
use super::command::{Applied, Batch, ClaimId, Command, LeaderStamp, Leased, Operation, Outcome};
use super::timers::Timers;
use crate::cluster::placement::Origin;
pub(crate) use comparison::{LeaseRange, Readings};
use keys::Key;
pub(crate) use keys::bucket_of;
use locks::{Claim, Locks};

/// The maximum size of all claims and keys.
pub(crate) const STATE_BYTES_LIMIT: usize = 64 << 20;
/// The number of sessions beyond which the least recently used one ends.
const SESSIONS_LIMIT: usize = 1024;

#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    head: Head,
    sessions: BTreeMap<u64, Session>,
    locks: Locks,
    keys: BTreeMap<Bytes, Key>,
    bytes: usize,
    timers: Timers,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Head {
    /// The latest fencing token, version or session number.
    token: u64,
    /// The latest number of a lease, or of a use of a session.
    serial: u64,
    /// The latest revision of the group's record that a leader has acted on.
    revision: u64,
    guards: EarlierGuards,
    /// The version of the last deletion in each bucket of keys.
    deletions: BTreeMap<u16, u64>,
}

/// Where guards that the state does not know may exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum EarlierGuards {
    #[default]
    Anywhere,
    /// Only on nodes of another cluster.
    OutsideCluster,
    Nowhere,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Session {
    name: NodeId,
    number: u64,
    used: u64,
    /// The sequence number of the latest batch, and its results.
    sequence: u64,
    outcomes: Vec<Outcome>,
}

/// A piece of an [`Image`]. Durations say how much longer the voter would have waited.
#[derive(Serialize, Deserialize)]
enum Item {
    Head { head: Head, quiet_ms: u64 },
    Session(u64, Session),
    Claim { id: ClaimId, claim: Claim, remaining_ms: u64 },
    Key { name: Bytes, key: Key, remaining_ms: u64 },
}

impl State {
    pub(super) fn apply(&mut self, command: &Command, now_ms: u64) -> Applied {
        self.timers.now_ms = now_ms;
        match command {
            Command::Import { .. } => Applied::Ignored,
            Command::Open { node, name, now_us } => Applied::Session(self.open(*node, name, *now_us)),
            Command::Batch(stamp, batch) => self.apply_batch(*stamp, batch),
            Command::Expire { leases, now_us } => {
                for (leased, lease) in leases {
                    match leased {
                        Leased::Claim(id) => self.expire_claim(*id, *lease, *now_us),
                        Leased::Key(name) => self.expire_key(name, *lease, *now_us),
                    }
                }
                Applied::Done
            }
            Command::Revision(revision) if *revision < self.head.revision => Applied::Ignored,
            Command::Revision(revision) => {
                self.head.revision = *revision;
                Applied::Done
            }
        }
    }

    fn open(&mut self, node: u64, name: &NodeId, now_us: u64) -> u64 {
        if let Some(session) = self.sessions.get(&node) {
            return session.number;
        }
        let oldest = self.sessions.iter().min_by_key(|(_, session)| session.used).map(|(node, _)| *node);
        if let Some(oldest) = oldest.filter(|_| self.sessions.len() >= SESSIONS_LIMIT) {
            self.sessions.remove(&oldest);
        }
        // A token is not repeated even after the state was lost, so no earlier session has this number.
        let number = self.next_token(now_us);
        let used = self.next_serial();
        self.sessions
            .insert(node, Session { name: name.clone(), number, used, sequence: 0, outcomes: Vec::new() });
        number
    }

    fn apply_batch(&mut self, stamp: LeaderStamp, batch: &Batch) -> Applied {
        // A voter that replays the log would otherwise count the quarantine from its own start.
        self.timers.set_quiet(stamp.quiet_ms.max(self.timers.quiet_ms(self.timers.now_ms)));
        match self.sessions.get(&batch.node).filter(|session| session.number == batch.session) {
            None => return Applied::NoSession,
            Some(session) if batch.sequence < session.sequence => return Applied::Ignored,
            Some(session) if batch.sequence == session.sequence => {
                return Applied::Outcomes(session.outcomes.clone());
            }
            Some(_) => {}
        }
        if !self.may_lack_guards(stamp.has_all_nodes) {
            self.head.guards = EarlierGuards::Nowhere;
        }
        let outcome = |operation: &Operation| match operation {
            Operation::Acquire(number, acquire) => self.acquire((batch.node, *number), acquire, stamp),
            Operation::Renew(number) => self.renew((batch.node, *number)),
            Operation::Release(number) => self.release((batch.node, *number), stamp.now_us),
            Operation::Commit(commit) => self.commit(commit, stamp),
        };
        let outcomes: Vec<Outcome> = batch.operations.iter().map(outcome).collect();
        let used = self.next_serial();
        if let Some(session) = self.sessions.get_mut(&batch.node) {
            session.used = used;
            session.sequence = batch.sequence;
            session.outcomes.clone_from(&outcomes);
        }
        Applied::Outcomes(outcomes)
    }

    /// Following the time makes tokens rise even after the state was lost.
    fn next_token(&mut self, now_us: u64) -> u64 {
        self.head.token = now_us.max(self.head.token + 1);
        self.head.token
    }

    fn next_serial(&mut self) -> u64 {
        self.head.serial += 1;
        self.head.serial
    }

    /// Starts a lease and returns its number.
    fn start_lease(&mut self, leased: Leased, lease_ms: u64) -> u64 {
        let lease = self.next_serial();
        self.timers.start(lease, leased, super::with_margin(lease_ms));
        lease
    }

    /// Adapts an imported state to the way in which its generation began.
    pub(super) fn begin(&mut self, origin: Origin) {
        self.head.revision = 0;
        match origin {
            Origin::Inherited(_) => {}
            Origin::Founded(quiet) => {
                self.timers.set_quiet(quiet.ms);
                if quiet.has_no_guards {
                    self.head.guards = EarlierGuards::OutsideCluster;
                }
            }
            Origin::Lost(_) => {
                self.discard_claims();
                self.sessions.clear();
                self.timers.set_quiet(0);
                self.head.guards = EarlierGuards::Anywhere;
            }
        }
    }

    pub(super) fn image(&self, now_ms: u64) -> io::Result<Image> {
        let remaining_ms = |lease| self.timers.remaining_ms(lease, now_ms);
        let head = Item::Head { head: self.head.clone(), quiet_ms: self.timers.quiet_ms(now_ms) };
        let sessions = self.sessions.iter().map(|(node, session)| Item::Session(*node, session.clone()));
        let claims = self.locks.claims.iter().map(|(id, claim)| Item::Claim {
            id: *id,
            claim: claim.clone(),
            remaining_ms: remaining_ms(claim.lease),
        });
        let keys = self.keys.iter().map(|(name, key)| Item::Key {
            name: name.clone(),
            key: key.clone(),
            remaining_ms: key.lease.map_or(0, remaining_ms),
        });
        Image::encode([head].into_iter().chain(sessions).chain(claims).chain(keys))
    }

    pub(super) fn from_image(image: &Image, now_ms: u64) -> io::Result<Self> {
        let mut state = Self::default();
        state.timers.now_ms = now_ms;
        image.decode(|item| match item {
            Item::Head { head, quiet_ms } => {
                state.head = head;
                state.timers.set_quiet(quiet_ms);
            }
            Item::Session(node, session) => _ = state.sessions.insert(node, session),
            Item::Claim { id, claim, remaining_ms } => {
                state.timers.start(claim.lease, Leased::Claim(id), remaining_ms);
                state.insert_claim(id, claim);
            }
            Item::Key { name, key, remaining_ms } => {
                if let Some(lease) = key.lease {
                    state.timers.start(lease, Leased::Key(name.clone()), remaining_ms);
                }
                state.insert_key(name, key);
            }
        })?;
        Ok(state)
    }
}

/// Returns the refusal of an operation that needs `quarantine_ms` without unknown leases, if it is too early.
fn quarantine(quarantine_ms: u64, stamp: LeaderStamp) -> Option<Outcome> {
    let remaining_ms = quarantine_ms.saturating_sub(stamp.quiet_ms);
    (remaining_ms > 0).then_some(Outcome::Quarantine { remaining_ms })
}
