//! The removal of a contribution, and what each node knows of it.

use std::collections::{BTreeMap, BTreeSet};

use rumour_crdt::{Entry, Stamp};

use super::Site;

#[derive(Debug)]
pub(super) struct End {
    /// The incarnations that dropped the contribution. Each that has been an owner with a record of that ever since
    /// is listed with the latest expiry under which it did so.
    pub(super) witnesses: BTreeMap<String, Option<Stamp>>,
    /// The witnesses that have removed their record without waiting for every member.
    forced_by: BTreeSet<String>,
    /// The expiry that the first witness knew.
    pub(super) expiry: Stamp,
    /// The latest expiry that any witness knew.
    pub(super) latest_expiry: Stamp,
    /// Whether a node has since stored the contribution under another expiry than the first.
    pub(super) is_renewed: bool,
    /// Whether a witness removed its record because every member had it.
    pub(super) is_collected: bool,
    /// Whether a write has removed the contribution after seeing it, unlike a concurrent write.
    pub(super) is_observed: bool,
}

impl End {
    pub(super) fn new(expiry: Stamp) -> Self {
        Self {
            witnesses: BTreeMap::new(),
            forced_by: BTreeSet::new(),
            expiry,
            latest_expiry: expiry,
            is_renewed: false,
            is_collected: false,
            is_observed: false,
        }
    }

    /// Records that a node has dropped the contribution from a state with this expiry.
    pub(super) fn add_witness(&mut self, site: Site<'_>, expiry: Stamp) {
        let known = self.known_expiry(site.node).max(Some(expiry)).filter(|_| site.is_owner);
        self.witnesses.insert(site.node.to_owned(), known);
        self.latest_expiry = self.latest_expiry.max(expiry);
    }

    /// Records that a node has removed its record of the key, with or without waiting for every member.
    pub(super) fn remove_record(&mut self, node: &str, is_forced: bool) {
        if self.known_expiry(node).is_none() {
            return;
        }
        if is_forced {
            self.forced_by.insert(node.to_owned());
        } else {
            self.is_collected = true;
        }
    }

    /// Returns whether a node must keep the contribution out of `state`. Once the node has forced its record out, an
    /// expiry that is new to it keeps the key. It cannot tell that another witness knew that expiry.
    pub(super) fn is_known_at(&self, site: Site<'_>, state: &Entry) -> bool {
        let expiry = state.expiry().stamp;
        let is_renewal =
            |known: Stamp| self.forced_by.contains(site.node) && expiry != known && expiry != state.stamp();
        self.is_collected
            || site.is_owner && self.known_expiry(site.node).is_some_and(|known| !is_renewal(known))
    }

    /// Returns whether the contribution has lost to a concurrent write only at nodes that no longer own the key.
    pub(super) fn is_unknown_to_owners(&self) -> bool {
        !self.is_observed && !self.is_collected && self.witnesses.values().all(Option::is_none)
    }

    /// Returns the expiry under which a node dropped the contribution, if it must still know of the removal.
    fn known_expiry(&self, node: &str) -> Option<Stamp> {
        self.witnesses.get(node).copied().flatten()
    }
}
