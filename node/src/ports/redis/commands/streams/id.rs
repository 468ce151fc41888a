//! Entry IDs as arguments and in replies.

use std::fmt::NumBuffer;

use rumour_crdt::StreamId;
use smallvec::SmallVec;

use super::error::StreamError;

/// The length of the longest argument that Redis accepts as an ID.
const ARGUMENT_BYTES_LIMIT: usize = 127;

/// The ID that `XADD` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`: the current time, unless the stream is ahead of it.
    Automatic,
    /// `ms-*`: the next free ID with this first part.
    Within(u64),
    Exact(StreamId),
}

impl NewId {
    pub(super) fn parse(argument: &[u8]) -> Result<Self, StreamError> {
        match argument {
            b"*" => Ok(Self::Automatic),
            [ms @ .., b'-', b'*'] => number(ms).map(Self::Within),
            _ => parse(argument).map(Self::Exact),
        }
    }

    /// Returns the ID of an entry that is added after the ID `last`.
    pub(super) fn resolve(self, last: StreamId, now_ms: u64) -> Result<StreamId, StreamError> {
        let lowest = next(last).ok_or(StreamError::IdsExhausted)?;
        let id = match self {
            Self::Automatic => lowest.max(StreamId { ms: now_ms, seq: 0 }),
            Self::Within(ms) if ms == lowest.ms => lowest,
            Self::Within(ms) => StreamId { ms, seq: 0 },
            Self::Exact(id) => id,
        };
        if id < lowest { Err(StreamError::IdNotGreater) } else { Ok(id) }
    }
}

/// Parses an ID. A missing second part is zero.
pub(super) fn parse(argument: &[u8]) -> Result<StreamId, StreamError> {
    parse_or(argument, 0)
}

/// Parses the start of a range, and returns the lowest ID in the range.
pub(super) fn parse_start(argument: &[u8]) -> Result<StreamId, StreamError> {
    parse_bound(argument, 0, |excluded| next(excluded).ok_or(StreamError::InvalidStart))
}

/// Parses the end of a range, and returns the highest ID in the range.
pub(super) fn parse_end(argument: &[u8]) -> Result<StreamId, StreamError> {
    parse_bound(argument, u64::MAX, |excluded| previous(excluded).ok_or(StreamError::InvalidEnd))
}

fn parse_bound(
    argument: &[u8],
    default_seq: u64,
    neighbour: fn(StreamId) -> Result<StreamId, StreamError>,
) -> Result<StreamId, StreamError> {
    match argument {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', excluded @ ..] => neighbour(parse_or(excluded, default_seq)?),
        _ => parse_or(argument, default_seq),
    }
}

fn parse_or(argument: &[u8], default_seq: u64) -> Result<StreamId, StreamError> {
    if argument.len() > ARGUMENT_BYTES_LIMIT {
        return Err(StreamError::InvalidId);
    }
    let mut parts = argument.splitn(2, |byte| *byte == b'-').map(number);
    let ms = parts.next().ok_or(StreamError::InvalidId)??;
    Ok(StreamId { ms, seq: parts.next().unwrap_or(Ok(default_seq))? })
}

/// Parses one part of an ID. Unlike other integers, it may have leading spaces, zeros and a plus sign.
fn number(part: &[u8]) -> Result<u64, StreamError> {
    let digits = std::str::from_utf8(part.trim_ascii_start()).ok();
    digits.and_then(|digits| digits.parse().ok()).ok_or(StreamError::InvalidId)
}

pub(super) fn next(StreamId { ms, seq }: StreamId) -> Option<StreamId> {
    let (seq, carries) = seq.overflowing_add(1);
    Some(StreamId { ms: ms.checked_add(carries.into())?, seq })
}

pub(super) fn previous(StreamId { ms, seq }: StreamId) -> Option<StreamId> {
    let (seq, borrows) = seq.overflowing_sub(1);
    Some(StreamId { ms: ms.checked_sub(borrows.into())?, seq })
}

pub(super) fn format(StreamId { ms, seq }: StreamId) -> SmallVec<u8, 48> {
    let mut digits = NumBuffer::new();
    let mut text = SmallVec::<u8, 48>::from(ms.format_into(&mut digits).as_bytes());
    text.push(b'-');
    text.extend_from_slice_copy(seq.format_into(&mut digits).as_bytes());
    text
}
