//! The invariants of the simulation, and the models that check them.
//!
//! [`Ledger`] records every write in the cluster. [`Replica`] tracks the entries that one incarnation of a
//! node must hold. [`Watch`] feeds both from a running node and reports violations. The models are simple and
//! take their rules from the data model's documentation, not from the node's code, so they verify each merge
//! independently.

mod contributions;
mod ledger;
pub(crate) mod linearizable;
pub(crate) mod locks;
mod protection;
pub(crate) mod register;
mod replica;
mod rollback;
mod state;
#[cfg(test)]
mod tests;
mod tracer;
mod watch;

use std::fmt::Display;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rumour_crdt::{Body, Entry, Expiry, Stamp};

pub(crate) use self::contributions::{ContributionHistory, Failures, Shown, Site, shown_of};
pub use self::ledger::Removals;
pub(crate) use self::ledger::{Eviction, Ledger, Origins, WriteVolume};
pub(crate) use self::protection::Protection;
pub(crate) use self::replica::Replica;
pub(crate) use self::tracer::Tracer;
pub(crate) use self::watch::Watch;
use crate::cluster::ROW_PREFIX;

/// A violated invariant, with details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broken {
    pub(crate) rule: &'static str,
    pub(crate) detail: String,
}

impl Broken {
    /// Names the key that the violation is about.
    pub(crate) fn of_key(self, key: &[u8]) -> Self {
        Self { detail: format!("{}: {}", show(key), self.detail), ..self }
    }
}

pub(crate) type Checked = Result<(), Broken>;

/// Fails with `rule` unless `holds`.
pub(crate) fn require(holds: bool, rule: &'static str, detail: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Broken { rule, detail: detail() }) }
}

/// Fails with `rule` unless the measured `value` of `what` is in the `allowed` range.
pub(crate) fn require_in(
    rule: &'static str,
    what: impl Display,
    value: u64,
    allowed: RangeInclusive<u64>,
) -> Checked {
    require(allowed.contains(&value), rule, || format!("{what}: {value}, allowed {allowed:?}"))
}

/// The parts of an entry that replicas must agree on: everything except its version vector, which only
/// detects conflicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Face<'a> {
    pub(crate) stamp: Stamp,
    pub(crate) expiry: Expiry,
    pub(crate) body: &'a Body,
}

impl<'a> Face<'a> {
    pub(crate) fn of(entry: &'a Entry) -> Self {
        Self { stamp: entry.stamp(), expiry: entry.expiry(), body: entry.body() }
    }

    /// Like `of`, but applies an expiry that is due at `now_ms`, so that it does not matter which node
    /// noticed it first. An empty collection never expires.
    pub(crate) fn at(entry: &'a Entry, now_ms: u64) -> Self {
        let face = Self::of(entry);
        let due = face.expiry.at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let lapsed = due && entry.is_visible();
        Self { body: if lapsed { &Body::Expired } else { face.body }, ..face }
    }

    /// Returns the value that a client should see.
    pub(crate) fn visible(&self) -> Option<&'a Bytes> {
        match self.body {
            Body::Value(value) => Some(value),
            Body::Tombstone | Body::Expired => None,
        }
    }

    /// Returns the sort key that orders two states of a key: the stamp of the write, then that of the latest
    /// expiry change.
    pub(crate) fn rank(&self) -> (Stamp, Stamp) {
        (self.stamp, self.expiry.stamp)
    }
}

/// Returns whether clients use a key for a counter or a collection, which have a separate model.
pub(crate) fn is_collection(key: &[u8]) -> bool {
    key.starts_with(b"+")
}

/// The first character of the keys whose replies a scenario compares with a sequential model. They may have any
/// type, and the ledger follows only their contributions.
pub(crate) const SEQUENTIAL_MARK: char = '~';

/// Returns whether a key's states are not recorded writes of clients, because its scenario judges it in another way.
fn is_unrecorded(key: &[u8]) -> bool {
    key.first() == Some(&(SEQUENTIAL_MARK as u8)) || is_sourced(key)
}

/// Returns whether a key has a source, or is in the journal of such keys. Nodes write these by themselves, so only the
/// model of each replica follows them.
pub(crate) fn is_sourced(key: &[u8]) -> bool {
    key.starts_with(ROW_PREFIX.as_bytes()) || is_journal(key)
}

/// Returns whether a key is in the hidden database of the pending writes to sources.
pub(crate) fn is_journal(key: &[u8]) -> bool {
    key.starts_with(JOURNAL_PREFIX)
}

const JOURNAL_PREFIX: &[u8] = b"\xffdb\xff\x10";

/// Formats a key for display, without the dots that pad a long one.
pub(crate) fn show(key: &[u8]) -> String {
    key.escape_ascii().to_string().trim_end_matches('.').to_owned()
}
