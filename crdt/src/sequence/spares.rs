//! Reuses the chunks that pops have emptied, so that a long queue stays in the same memory.
//!
//! An allocator has a heap for each thread, and returns freed memory to the heap that it came from. A queue that
//! allocated each chunk anew would move from heap to heap, and leave each of them with room for much of it.

use std::sync::Arc;

use super::Sequence;
use super::chunk::{CHUNK_BYTES_LIMIT, Chunk};

/// A sequence keeps one spare for this many chunks. One with fewer also keeps its ends compact.
const CHUNKS_PER_SPARE: usize = 128;

impl Sequence {
    pub(super) fn spares_limit(&self) -> usize {
        self.chunks.len() / CHUNKS_PER_SPARE
    }

    /// Returns an empty chunk for an end of the sequence, where a record of `bytes` is being pushed.
    pub(super) fn chunk_for_pushes(&mut self, bytes: usize) -> Arc<Chunk> {
        if self.spares_limit() == 0 || bytes > CHUNK_BYTES_LIMIT {
            return Arc::default();
        }
        self.take_spare().unwrap_or_else(|| Arc::new(Chunk::for_records_of(bytes)))
    }

    /// Keeps a removed chunk, unless a clone shares it or it holds a large element.
    pub(super) fn keep_spare(&mut self, mut removed: Arc<Chunk>) {
        let Some(chunk) = Arc::get_mut(&mut removed).filter(|chunk| chunk.has_room(0)) else { return };
        chunk.clear();
        self.chunk_bytes += chunk.heap_bytes();
        self.spares.push(removed);
    }

    pub(super) fn free_excess_spares(&mut self) {
        while self.spares.len() > self.spares_limit() {
            self.take_spare();
        }
    }

    fn take_spare(&mut self) -> Option<Arc<Chunk>> {
        let spare = self.spares.pop()?;
        self.chunk_bytes -= spare.heap_bytes();
        Some(spare)
    }
}
