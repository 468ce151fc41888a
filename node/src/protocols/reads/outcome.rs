//! What a read from other nodes is for, and what it yields.

use std::collections::BTreeSet;

use bytes::Bytes;
use rumour_crdt::{Hlc, ValueType};

use crate::replica::progress::RecallVerdict;

/// The purpose for which keys are recalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// A read or a delete. A key that this owner has evicted counts as missing.
    Read,
    /// A change that depends on the current state, which is any change except setting or deleting a key.
    Write,
}

/// Like [`Access`], but it distinguishes the reads that recall an evicted key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Intent {
    Read,
    /// A read of a counter or collection. An evicted one must not read as empty, because the next write would
    /// recall its contents. If no current copy is found, the read misses and changes nothing.
    ReadCollection,
    Write,
}

impl Intent {
    /// Returns the access whose search for a key this intent needs.
    pub(crate) fn search(self) -> Access {
        if self == Self::Read { Access::Read } else { Access::Write }
    }
}

impl From<Access> for Intent {
    fn from(access: Access) -> Self {
        match access {
            Access::Read => Self::Read,
            Access::Write => Self::Write,
        }
    }
}

/// The result of requesting keys from peers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Fetched {
    /// The keys that no peer returned while a reachable owner failed to respond, or no owner was reachable.
    pub(crate) unsure: BTreeSet<Bytes>,
    /// The keys that no reachable node holds.
    pub(crate) absent: BTreeSet<Bytes>,
    /// The keys of which only stale copies may remain. A write recreates such a key under a new epoch, which
    /// replaces the stale copies.
    pub(crate) stale: BTreeSet<Bytes>,
    /// This node's clock just before the request.
    pub(crate) asked: Hlc,
    /// The foreign keys, each with the version at which an owner's state equals the local copy.
    pub(crate) copies: Vec<(Bytes, u64)>,
    /// The large foreign keys that were not returned because only [small](Wanted::Small) ones were requested.
    pub(crate) large: BTreeSet<Bytes>,
}

impl Fetched {
    /// Returns the set for a key whose recall has ended without a current copy. A silent owner may still have one.
    pub(super) fn keys_for(
        &mut self,
        verdict: RecallVerdict,
        intent: Intent,
        is_any_silent: impl FnOnce() -> bool,
    ) -> &mut BTreeSet<Bytes> {
        match verdict {
            RecallVerdict::Absent | RecallVerdict::Held => &mut self.absent,
            _ if verdict.is_stale() && intent != Intent::ReadCollection && is_any_silent() => {
                &mut self.unsure
            }
            _ => &mut self.stale,
        }
    }

    /// Merges in the result of a request for other keys.
    pub(crate) fn join(&mut self, other: Self) {
        self.unsure.extend(other.unsure);
        self.absent.extend(other.absent);
        self.stale.extend(other.stale);
        self.copies.extend(other.copies);
        self.large.extend(other.large);
    }
}

/// The result of a quorum read: the keys for which some owner's state differed from the merged local state,
/// and the result of the fetch.
pub(crate) type QuorumRead = (BTreeSet<Bytes>, Fetched);

/// One page of a cluster-wide scan: the next cursor, which is 0 at the end, and the keys with their types.
pub(crate) type ListedPage<T = ValueType> = (u64, Vec<(Bytes, T)>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_copies_are_not_replaced_while_an_owner_is_silent() {
        for (verdict, intent, is_any_silent, unsure_stale_absent) in [
            (RecallVerdict::Stale, Intent::Write, true, [1, 0, 0]),
            (RecallVerdict::Overdue, Intent::Read, true, [1, 0, 0]),
            (RecallVerdict::Stale, Intent::Write, false, [0, 1, 0]),
            (RecallVerdict::Stale, Intent::ReadCollection, true, [0, 1, 0]),
            (RecallVerdict::StaleElsewhere, Intent::Write, true, [0, 1, 0]),
            (RecallVerdict::Absent, Intent::Write, true, [0, 0, 1]),
        ] {
            let mut fetched = Fetched::default();
            fetched.keys_for(verdict, intent, || is_any_silent).insert(Bytes::new());
            let counts = [fetched.unsure.len(), fetched.stale.len(), fetched.absent.len()];
            assert_eq!(counts, unsure_stale_absent, "{verdict:?} for {intent:?}");
        }
    }
}
