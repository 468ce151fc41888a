//! The frames of a replication channel.

use std::collections::BTreeSet;

use bytes::Bytes;
use rumour_crdt::{Dot, Entry, Hlc, Stamp};
use rumour_transport::StreamError;
use rumour_transport::codec::CodecError;
use serde::{Deserialize, Serialize};

use crate::base::fault_points::InjectedFailure;
use crate::cluster::configuration::ConfigProgress;
use crate::protocols::replication::reassembly::JoinError;
use crate::replica::progress::CollectedKey;

/// The kinds of frames. Requests do not use these numbers.
pub(super) mod kind {
    /// Frame on a replication channel: [`super::Batch`].
    pub(crate) const BATCH: u8 = 16;
    /// Frame on a replication channel: [`super::Ack`].
    pub(crate) const ACK: u8 = 17;
    /// Frame on a replication channel: a part of a long batch. The last part is sent as a [`BATCH`] frame.
    pub(crate) const PART: u8 = 18;
    /// Frame on a replication channel: acknowledges a [`PART`]. Empty.
    pub(crate) const PART_ACK: u8 = 19;
    /// Frame on a replication channel: the spans that the next batch belongs to.
    pub(crate) const TRACE: u8 = 25;
    /// Frame on a replication channel, before an [`ACK`]: the keys of that batch whose deltas were not merged, and must be sent whole.
    pub(crate) const SEND_WHOLE: u8 = 31;
    /// Frame on a replication channel: the flags of the next batch, and some of its attachments.
    pub(crate) const UNITS: u8 = 72;
    /// Frame on a replication channel, instead of an [`ACK`]: nothing was merged, and later frames are ignored. Empty.
    pub(crate) const REJECT: u8 = 73;
    /// Frame on a replication channel: the times that other writers' logs should reach before
    /// the next frame is merged.
    pub(crate) const AFTER: u8 = 74;
    /// Frame on a replication channel: a header and the records of a part of a log.
    pub(crate) const LOG: u8 = 80;
    /// The sender keeps its tombstones and sends nothing else until the next frame is answered. Empty.
    pub(crate) const RENEWABLE: u8 = 165;
    /// The receiver's empty request for a new clock of a [`RENEWABLE`] frame, and the reply with it.
    pub(crate) const RENEW: u8 = 166;
    /// The ID under which the next batch can be resumed.
    pub(crate) const RESUMABLE: u8 = 167;
    /// The ID of an interrupted batch. The reply has the number of parts received, or 0 to abandon it.
    pub(crate) const RESUME: u8 = 168;
    /// A large key of the next batch. The reply says whether another peer has just delivered it.
    pub(crate) const OFFER: u8 = 169;
}

/// Entries that changed at the sender.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// The offset at which the batch ends, which the receiver acknowledges.
    pub(crate) number: u64,
    pub(crate) clock: Hlc,
    pub(crate) flushed: Stamp,
    pub(crate) entries: Vec<(Bytes, Entry)>,
}

/// The acknowledgement of a [`Batch`] or a log frame. All of its writes were applied, except those listed here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ack {
    pub(crate) number: u64,
    pub(crate) clock: Hlc,
    /// Writes whose stamps are too far ahead of the receiver's clock. Sync delivers them later.
    pub(crate) refused: Vec<Dot>,
    /// Entries of the batch that the receiver knows to be deleted or expired.
    pub(crate) gone: Vec<CollectedKey>,
    /// Whether the receiver holds every entry of the batch or knows it to be deleted, so that none was
    /// refused or evicted.
    pub(crate) complete: bool,
    /// The slots of writes for which the receiver held, or may have held, a write with a later timestamp.
    pub(crate) overtaken: BTreeSet<u16>,
    /// The receiver's configuration progress after applying the batch. The caught-up epoch is the one from
    /// before, because the batch was compared against that state.
    pub(crate) progress: ConfigProgress,
}

/// Why a replication channel has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChannelError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Batch(#[from] JoinError),
    #[error(transparent)]
    Injected(#[from] InjectedFailure),
    #[error("the peer stopped acknowledging")]
    Stalled,
    #[error("the peer needs some keys whole in order to merge a unit")]
    Rejected(BTreeSet<Bytes>),
    #[error("another link has taken over")]
    Replaced,
    #[error("a batch was sent too long ago: a process stalled, or the clocks differ")]
    TooOld,
    #[error("an acknowledgement arrived out of order")]
    OutOfOrder,
    #[error("a frame of kind {0} was not expected")]
    UnexpectedFrame(u8),
}
