//! Adapts requests and replies to wire version 6, which refuses the mark of a conditional write, write sets, and a
//! capacity that depends on the expiry.

use std::borrow::Cow;

use rumour_crdt::Entry;
use rumour_transport::{Peer, PeerInfo};

use super::{Peers, VERSION_6};
use crate::replica::progress::{Capacity, Debt, Doubt, MayLack};

/// Removes the marks from entries that are about to be sent to `peer`, if it does not know them.
pub(crate) fn unmark_for<'a>(peer: &Peer, entries: impl IntoIterator<Item = &'a mut Entry>) {
    if peer.protocol_version() == VERSION_6 {
        entries.into_iter().for_each(Entry::unmark_conditional);
    }
}

/// Returns a debt in the form that `peer` reads.
pub(crate) fn debt_for<'a>(peer: &Peer, debt: &'a Debt) -> Cow<'a, Debt> {
    if peer.protocol_version() == VERSION_6 { Cow::Owned(debt.for_version_6()) } else { Cow::Borrowed(debt) }
}

/// Returns this node's capacity in the form that `peer` reads.
pub(crate) fn capacity_for(peer: &Peer, capacity: Capacity) -> Capacity {
    let is_unknown = peer.protocol_version() == VERSION_6 && capacity.may_lack == MayLack::ExpiringKeys;
    if is_unknown { capacity.taking_all() } else { capacity }
}

impl Peers {
    /// Returns whether a connected node speaks only version 6.
    pub(crate) fn has_version_6(&self) -> bool {
        self.met().iter().any(|peer| peer.protocol_version() == VERSION_6)
    }

    /// Like [`unmark_for`], for the reply to a request.
    pub(crate) fn unmark_reply<'a>(&self, to: &PeerInfo, entries: impl IntoIterator<Item = &'a mut Entry>) {
        let marked = entries.into_iter().filter(|entry| entry.is_conditional());
        self.adapt_reply(to, marked, Entry::unmark_conditional);
    }

    /// Removes the write sets from the doubts in a reply, if its receiver does not know them.
    pub(crate) fn reduce_doubts<'a>(&self, to: &PeerInfo, doubts: impl Iterator<Item = &'a mut Doubt>) {
        let named = doubts.filter(|doubt| doubt.write.writes.epoch().is_some());
        self.adapt_reply(to, named, Doubt::reduce_to_version_6);
    }

    fn adapt_reply<T>(&self, to: &PeerInfo, parts: impl Iterator<Item = T>, adapt: impl FnMut(T)) {
        let mut parts = parts.peekable();
        // Most replies have nothing to adapt, and need not look up the connection.
        if parts.peek().is_some() && !self.sender(to).is_ok_and(|peer| peer.protocol_version() > VERSION_6) {
            parts.for_each(adapt);
        }
    }
}
