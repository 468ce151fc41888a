//! The receiving side of a channel without a network, for a fuzz target.

use bytes::Bytes;
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::codec;

use super::log_frame::{ChannelProgress, LogHeader};
use super::merge::apply;
use super::reassembly::{Incoming, Reassembler};
use crate::replica::Replica;
use crate::replica::outbox::FrameEnd;

/// The peer whose log is merged.
pub const LOG_WRITER: ActorId = ActorId::new(2);

/// Returns the body of a log frame with a valid header and these records.
pub fn log_frame(records: &[u8]) -> Vec<u8> {
    let end = FrameEnd { has_units: true, may_reject: true, ..FrameEnd::default() };
    let header = LogHeader::new(end, Hlc::ZERO, Stamp::ZERO, Hlc::ZERO, 0);
    [&codec::encode(&header).unwrap_or_default()[..], records].concat()
}

/// Merges the valid ones of these log frames. Each is also parsed as a `UNITS` frame.
pub(crate) fn merge_frames(replica: &Replica, frames: Vec<Vec<u8>>) {
    let mut progress = ChannelProgress::default();
    for body in frames.into_iter().map(Bytes::from) {
        let _ = Reassembler::default().units(&body);
        let Ok(mut frame) = Incoming::of_log(body, LOG_WRITER) else { continue };
        let _ = frame.written();
        let is_valid = frame.peek().is_ok();
        assert_eq!(apply(replica, LOG_WRITER, frame, &mut progress, || ()).is_ok(), is_valid);
    }
}
