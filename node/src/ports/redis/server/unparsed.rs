//! The bytes that a client has sent while its requests are paused. They stay as they arrived, and so may be encrypted.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;

use crate::ports::redis::protocol::{BufferBudget, BufferShare, Overflow};

const CHUNK_BYTES: usize = 64 * 1024;

/// A queue of chunks, so that its memory is released as the requests are executed.
pub(super) struct Unparsed {
    chunks: VecDeque<BytesMut>,
    share: BufferShare,
}

impl Unparsed {
    pub(super) fn new(budget: &Arc<BufferBudget>) -> Self {
        Self { chunks: VecDeque::new(), share: BufferShare::of(budget) }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES
    }

    /// Takes the last chunk if it has room for more input, and otherwise returns a new one.
    pub(super) fn open_chunk(&mut self) -> BytesMut {
        let open = self.chunks.pop_back_if(|chunk| chunk.len() < CHUNK_BYTES);
        open.unwrap_or_else(|| BytesMut::with_capacity(CHUNK_BYTES))
    }

    /// Appends the [open chunk](Self::open_chunk).
    pub(super) fn push(&mut self, chunk: BytesMut) -> Result<(), Overflow> {
        if !chunk.is_empty() {
            self.chunks.push_back(chunk);
        }
        self.share.resize_for_requests(self.memory_bytes())
    }

    /// Removes the oldest chunk.
    #[inline]
    pub(super) fn pop(&mut self) -> Option<BytesMut> {
        let chunk = self.chunks.pop_front()?;
        // Shrinking a share cannot fail.
        self.share.resize(self.memory_bytes());
        if self.chunks.is_empty() {
            self.chunks.shrink_to_fit();
        }
        Some(chunk)
    }
}
