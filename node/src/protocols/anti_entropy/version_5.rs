//! What sync does differently for peers of wire version 5.

use rumour_transport::Peer;

use crate::base::lite::is_lite;
use crate::protocols::peers::VERSION_6;

/// Returns whether a peer has a use for debts. A worker has one only in version 5.
pub(super) fn keeps_debts(peer: &Peer) -> bool {
    !is_lite(peer.info().incarnation) || peer.protocol_version() < VERSION_6
}
