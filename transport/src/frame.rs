//! The frame layout, and splitting a byte stream into frames. No I/O.
//!
//! A frame consists of the body length (u32, big-endian), the layout version (u8), the kind (u8) and the
//! body. The opener of the stream defines the meaning of kinds and bodies.

use crate::error::FrameError;
use bytes::{Buf, Bytes, BytesMut};

/// Maximum size of a frame body in bytes.
pub const MAX_BODY_BYTES: usize = 16 << 20;
/// Size of a frame header in bytes.
pub const HEADER_BYTES: usize = 6;
/// The version of the layout described in the module documentation.
pub(crate) const LAYOUT_VERSION: u8 = 1;
/// Maximum memory reserved for a body based only on its claimed length.
const PREALLOC_BYTES_MAX: usize = 64 << 10;

/// One message on a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The message type, whose meaning is defined by the stream's user.
    pub kind: u8,
    /// The message itself, at most [`MAX_BODY_BYTES`].
    pub body: Bytes,
}

/// Encodes the header of a frame whose body is `body_bytes` long.
pub(crate) fn header(kind: u8, body_bytes: usize) -> Result<[u8; HEADER_BYTES], FrameError> {
    match u32::try_from(body_bytes) {
        Ok(length) if body_bytes <= MAX_BODY_BYTES => {
            let [a, b, c, d] = length.to_be_bytes();
            Ok([a, b, c, d, LAYOUT_VERSION, kind])
        }
        _ => Err(FrameError::TooLong { bytes: body_bytes, limit: MAX_BODY_BYTES }),
    }
}

/// Splits a byte stream into frames.
///
/// Call [`push`](Self::push) with received bytes, then [`next`](Self::next) until it returns `None`. Call
/// [`end`](Self::end) when the stream finishes. After an error the rest of the stream must be discarded.
#[derive(Debug)]
pub(crate) struct FrameBuffer {
    received: BytesMut,
    open: Option<(u8, usize)>,
    body_bytes_max: usize,
}

impl FrameBuffer {
    pub(crate) fn new(body_bytes_max: usize) -> Self {
        FrameBuffer {
            received: BytesMut::new(),
            open: None,
            body_bytes_max: body_bytes_max.min(MAX_BODY_BYTES),
        }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }

    /// Returns the body length of the current frame once its header has arrived.
    pub(crate) fn announced_bytes(&mut self) -> Result<Option<usize>, FrameError> {
        if self.open.is_none() {
            let Some(header) = self.received.first_chunk::<HEADER_BYTES>() else {
                return Ok(None);
            };
            let [a, b, c, d, version, kind] = *header;
            if version != LAYOUT_VERSION {
                return Err(FrameError::Version(version));
            }
            let bytes = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
            if bytes > self.body_bytes_max {
                return Err(FrameError::TooLong { bytes, limit: self.body_bytes_max });
            }
            self.received.advance(HEADER_BYTES);
            self.received.reserve(bytes.min(PREALLOC_BYTES_MAX).saturating_sub(self.received.len()));
            self.open = Some((kind, bytes));
        }
        Ok(self.open.map(|(_, bytes)| bytes))
    }

    /// Returns the body length of the frame that is partly received, or 0 if there is none.
    pub(crate) fn open_body_bytes(&self) -> usize {
        self.open.map_or(0, |(_, bytes)| bytes)
    }

    /// Returns the next frame if it has arrived completely.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        self.announced_bytes()?;
        match self.open {
            Some((kind, bytes)) if self.received.len() >= bytes => {
                self.open = None;
                Ok(Some(Frame { kind, body: self.received.split_to(bytes).freeze() }))
            }
            _ => Ok(None),
        }
    }

    /// Takes the first buffered byte, if any. Used for the kind byte at the start of a stream, and must not
    /// be called in the middle of a frame.
    pub(crate) fn take_mark(&mut self) -> Option<u8> {
        let mark = *self.received.first()?;
        self.received.advance(1);
        Some(mark)
    }

    /// Checks the buffer at the end of the stream. Returns an error if the stream ended inside a frame.
    pub(crate) fn end(&self) -> Result<(), FrameError> {
        if self.open.is_some() || !self.received.is_empty() { Err(FrameError::Truncated) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(frames: &[(u8, Vec<u8>)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (kind, body) in frames {
            bytes.extend_from_slice(&header(*kind, body.len()).unwrap());
            bytes.extend_from_slice(body);
        }
        bytes
    }

    #[test]
    fn oversized_length_is_rejected_before_allocating() {
        let mut buffer = FrameBuffer::new(MAX_BODY_BYTES);
        buffer.push(&[0xff, 0xff, 0xff, 0xff, LAYOUT_VERSION, 0]);
        assert!(matches!(buffer.next(), Err(FrameError::TooLong { bytes: 0xffff_ffff, .. })));
        assert!(buffer.received.capacity() < 1024);
        assert!(header(0, MAX_BODY_BYTES).is_ok());
        assert!(header(0, MAX_BODY_BYTES + 1).is_err());
    }

    #[test]
    fn allocation_grows_with_received_bytes() {
        let mut buffer = FrameBuffer::new(MAX_BODY_BYTES);
        buffer.push(&header(0, MAX_BODY_BYTES).unwrap());
        assert_eq!(buffer.next(), Ok(None));
        assert!(buffer.received.capacity() <= 2 * PREALLOC_BYTES_MAX, "{}", buffer.received.capacity());
        buffer.push(&[0; 300_000]);
        assert_eq!(buffer.next(), Ok(None));
        assert!(
            buffer.received.capacity() <= 2 * 300_000 + PREALLOC_BYTES_MAX,
            "{}",
            buffer.received.capacity()
        );
    }

    #[test]
    fn unknown_layout_version_is_rejected() {
        let mut buffer = FrameBuffer::new(100);
        buffer.push(&[0, 0, 0, 1, LAYOUT_VERSION + 1, 0, 0]);
        assert_eq!(buffer.next(), Err(FrameError::Version(LAYOUT_VERSION + 1)));
    }

    #[test]
    fn buffer_enforces_its_own_lower_limit() {
        let mut buffer = FrameBuffer::new(10);
        buffer.push(&encoded(&[(1, vec![0; 10]), (2, vec![0; 11])]));
        assert_eq!(buffer.next().unwrap().unwrap().kind, 1);
        assert_eq!(buffer.next(), Err(FrameError::TooLong { bytes: 11, limit: 10 }));
    }

    proptest! {
        #[test]
        fn frames_round_trip_with_any_chunking(
            frames in prop::collection::vec((any::<u8>(), prop::collection::vec(any::<u8>(), 0..300)), 0..8),
            cuts in prop::collection::vec(1_usize..50, 1..40),
        ) {
            let bytes = encoded(&frames);
            let (mut buffer, mut got, mut at) = (FrameBuffer::new(300), Vec::new(), 0);
            for cut in cuts.iter().cycle() {
                let to = (at + cut).min(bytes.len());
                buffer.push(&bytes[at..to]);
                while let Some(frame) = buffer.next().unwrap() {
                    got.push((frame.kind, frame.body.to_vec()));
                }
                at = to;
                if at == bytes.len() { break }
            }
            prop_assert_eq!(buffer.end(), Ok(()));
            prop_assert_eq!(got, frames);
        }

        #[test]
        fn truncated_stream_is_an_error(
            frames in prop::collection::vec((any::<u8>(), prop::collection::vec(any::<u8>(), 1..100)), 1..4),
            missing in 1_usize..100,
        ) {
            let bytes = encoded(&frames);
            let last = HEADER_BYTES + frames.last().unwrap().1.len();
            let mut buffer = FrameBuffer::new(300);
            buffer.push(&bytes[..bytes.len() - missing.min(last - 1)]);
            let mut count = 0;
            while buffer.next().unwrap().is_some() { count += 1 }
            prop_assert_eq!(count, frames.len() - 1);
            prop_assert_eq!(buffer.end(), Err(FrameError::Truncated));
        }

        #[test]
        fn random_bytes_never_panic_or_overallocate(
            chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..20),
            plausible in any::<bool>(),
        ) {
            let mut buffer = FrameBuffer::new(MAX_BODY_BYTES);
            let mut arrived = 0;
            for mut chunk in chunks {
                if plausible && chunk.len() >= HEADER_BYTES {
                    chunk[0] = 0;
                    chunk[4] = LAYOUT_VERSION;
                }
                arrived += chunk.len();
                buffer.push(&chunk);
                while let Ok(Some(_)) = buffer.next() {}
                prop_assert!(buffer.received.capacity() <= 2 * (arrived + PREALLOC_BYTES_MAX));
            }
            let _ = buffer.end();
        }
    }
}
