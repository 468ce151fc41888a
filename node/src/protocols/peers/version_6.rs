//! Adapts the entries in requests and replies to wire version 6, which refuses the mark of a conditional write.

use rumour_crdt::Entry;
use rumour_transport::{Peer, PeerInfo};

use super::{Peers, VERSION_6};

/// Removes the marks from entries that are about to be sent to `peer`, if it does not know them.
pub(crate) fn unmark_for<'a>(peer: &Peer, entries: impl IntoIterator<Item = &'a mut Entry>) {
    if peer.protocol_version() == VERSION_6 {
        entries.into_iter().for_each(Entry::unmark_conditional);
    }
}

impl Peers {
    /// Like [`unmark_for`], for the reply to a request.
    pub(crate) fn unmark_reply<'a>(&self, to: &PeerInfo, entries: impl IntoIterator<Item = &'a mut Entry>) {
        let mut marked = entries.into_iter().filter(|entry| entry.is_conditional()).peekable();
        // Most replies have no mark, and need not look up the connection.
        if marked.peek().is_some() && !self.sender(to).is_ok_and(|peer| peer.protocol_version() > VERSION_6) {
            marked.for_each(Entry::unmark_conditional);
        }
    }
}
