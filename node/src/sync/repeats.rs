//! What a session gives a node of wire version 2 once more, because that node has evicted the key meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use rumour_crdt::reconcile::Position;

use crate::store::VersionItem;

/// The keys of one session that the peer asked for again. None is repeated twice.
#[derive(Default)]
pub(super) struct Repeats {
    /// What goes once more, and what the peer has left of it.
    again: BTreeMap<Position, u64>,
    given_again: BTreeSet<Position>,
}

impl Repeats {
    /// These go with the next request; gives those that the peer asked for again, with what it has left.
    pub(super) fn giving(&mut self, given: &BTreeSet<Position>) -> Vec<VersionItem> {
        let item = |at: &Position| Some(VersionItem { at: *at, version: self.again.remove(at)? });
        given.iter().filter_map(item).collect()
    }

    /// The peer asks for this again; gives whether it goes.
    pub(super) fn give_again(&mut self, item: VersionItem) -> bool {
        let first = self.given_again.insert(item.at);
        if first {
            self.again.insert(item.at, item.version);
        }
        first
    }
}
