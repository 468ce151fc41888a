//! The requests of a sync session, and of the settlements around it.

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc, Stamp};
use serde::{Deserialize, Serialize};

use crate::cluster::configuration::Common;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::peers::{Rpc, VERSION_6};
use crate::replica::progress::{Capacity, CollectedKey, Confirmed, Debt, OwnerTable};
use crate::replica::store::VersionItem;

/// One step of a sync session, sent by its initiator. The `compared` payloads are defined by
/// [`rumour_crdt::reconcile`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum SyncRequest {
    /// Checks whether both nodes hold the same data. `compared` covers all slots that both hold under the
    /// terms, and is empty if there are none. Up to `clock`, the receiver has been sent all of the sender's
    /// data for slots that other nodes own.
    Root { clock: Hlc, terms: Terms, compared: Bytes },
    /// Narrows down where the two nodes differ.
    Compare { common: Common, compared: Bytes },
    /// The form of [`Versions`](Self::Versions) in wire version 6.
    VersionsOfVersion6 { slots: Vec<u16>, from: Position },
    /// Sends `entries`, requests the entries in `want`, and reports the receiver's deleted keys in `gone`.
    /// The sender also wants each merge result that differs from the entry that it sent.
    Exchange {
        clock: Hlc,
        entries: Vec<(Bytes, Entry)>,
        /// How often the limits of the reply's size are halved.
        halvings: u8,
        want: Vec<Position>,
        gone: Vec<CollectedKey>,
    },
    /// Ends the session. The receiver has seen all that the sender held at the sender's time `until`, and
    /// other owners' data as far as `owners` states.
    Done { until: Hlc, owners: OwnerTable, common: Common, gone: Vec<CollectedKey> },
    /// Requests the versions of the keys in `slots`, starting at `from`.
    Versions { slots: SlotSet, from: Position },
}

impl SyncRequest {
    /// Returns whether the request or its reply may carry entries or the flush watermark.
    pub(super) fn shows_state(&self) -> bool {
        matches!(self, Self::Root { .. } | Self::Exchange { .. })
    }
}

impl Rpc for SyncRequest {
    const KIND: u8 = 3;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = SyncReply;
}

/// The response to the [`SyncRequest`] variant of the same name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum SyncReply {
    /// `given` is the time up to which the receiver has been sent all of the sender's data for slots that
    /// other nodes own, if that is before `clock`. `repeated` is set if the request had full terms, or if the
    /// sender is waiting for all owners to agree.
    Root { clock: Hlc, given: Option<Hlc>, repeated: Option<RepeatedState>, compared: Bytes },
    /// The terms differ, so nothing was compared. The initiator should start again with these terms.
    Terms { clock: Hlc, flushed: Stamp, common: Common },
    /// The differences within the requested ranges.
    Compare { compared: Bytes },
    /// The versions in order, and the position at which to continue if they did not all fit.
    Versions { items: Vec<VersionItem>, next: Option<Position> },
    /// The requested entries, as many as fit.
    ///
    /// - `answered`: the index from which the wanted entries must be requested again.
    /// - `merged`: keys whose merge result differs from the initiator's entry. They must be requested too.
    /// - `refused`: the initiator's lowest stamp that is too far ahead of the responder's clock.
    /// - `gone`: the initiator's entries that are deleted or expired.
    /// - `handed`: wanted entries that are too large for a message and follow by replication.
    Exchange {
        clock: Hlc,
        entries: Vec<(Bytes, Entry)>,
        answered: u32,
        merged: Vec<Position>,
        refused: Option<Hlc>,
        gone: Vec<CollectedKey>,
        handed: Vec<Position>,
        /// Always zeros. The encoding of wire version 6 has these bytes.
        unused: [u8; 2],
    },
    /// Acknowledges the end of the session.
    Done,
    /// The two nodes use different configurations, possibly since mid-session. The initiator should retry
    /// later.
    Moved,
}

/// The parameters that both sides of a sync session must share before they compare data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Terms {
    /// A digest of the sender's terms, which the receiver compares with the digest of its own.
    Digest([u8; 4]),
    /// The sender's terms in full.
    Full { common: Common, repeated: RepeatedState },
}

/// State that normally spreads by other means, and that sync repeats in case it was missed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RepeatedState {
    pub(crate) flushed: Stamp,
    pub(crate) owners: OwnerTable,
}

/// The point in a sync session at which two nodes exchange a settlement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// Before a routine session, or when the sender's capacity has changed.
    Routine,
    /// Before a repair: all debts are handed over.
    Repair,
    /// After a repair's last entry: unconfirmed evictions become debts immediately.
    Repaired,
}

/// The eviction state that two nodes exchange before and after a sync session if either may evict. Each sends
/// its purges before the reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settlement {
    pub(crate) clock: Hlc,
    pub(crate) stage: Stage,
    pub(crate) capacity: Capacity,
    /// Whether any node is known to have evicted anything.
    pub(crate) has_evicted: bool,
    /// Before a repair: the sender's highest horizon.
    pub(crate) horizon: Hlc,
    /// The time up to which all owners have every write.
    pub(crate) floor: Hlc,
    /// The confirmations of the sender's writes, and the last known confirmations of writers that the sender
    /// cannot reach.
    pub(crate) reports: Vec<(ActorId, Confirmed)>,
}

impl Rpc for Settlement {
    const KIND: u8 = 29;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = Self;
}

/// A purge debt. Its creditor applies it, and any other receiver takes the debt over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Purge<D = Debt> {
    pub(crate) clock: Hlc,
    pub(crate) creditor: ActorId,
    pub(crate) debt: D,
    /// Whether the creditor has applied it. It then concerns only nodes that were filled from the creditor.
    pub(crate) is_paid: bool,
}

/// The reply is the receiver's clock once it has applied the purge.
impl<D: Serialize> Rpc for Purge<D> {
    const KIND: u8 = 30;
    const SINCE: u16 = VERSION_6;
    type Reply = Hlc;
}

/// Asks whether the receiver already has a large debt whose creditor is another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DebtOffer {
    pub(crate) clock: Hlc,
    pub(crate) creditor: ActorId,
    pub(crate) fingerprint: u128,
}

/// The reply is the receiver's clock, or `None` if it needs the [`Purge`].
impl Rpc for DebtOffer {
    const KIND: u8 = 122;
    const SINCE: u16 = VERSION_6;
    type Reply = Option<Hlc>;
}
