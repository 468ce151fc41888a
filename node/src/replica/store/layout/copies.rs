//! Copies short byte strings into shared allocations.

use bytes::{Bytes, BytesMut};

/// Copies byte strings into shared chunks, so that neither copying nor cloning allocates. A chunk is freed
/// only when its last copy is dropped, so the copies should have similar lifetimes.
#[derive(Default)]
pub(crate) struct Copies {
    chunk: BytesMut,
    chunk_bytes: usize,
}

impl Copies {
    /// Creates a copier with chunks of `chunk_bytes`. A string longer than a quarter of a chunk gets its own
    /// allocation, as every string does by default.
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        Self { chunk: BytesMut::new(), chunk_bytes }
    }

    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > self.chunk_bytes / 4 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.chunk.capacity() < bytes.len() {
            self.chunk = BytesMut::with_capacity(self.chunk_bytes);
        }
        self.chunk.extend_from_slice(bytes);
        self.chunk.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_equal_originals_of_any_length() {
        let mut copies = Copies::new(64);
        let strings: Vec<Vec<u8>> = (0..200_u8).map(|n| vec![n; usize::from(n) % 23]).collect();
        let copied: Vec<Bytes> = strings.iter().map(|string| copies.copy(string)).collect();
        assert_eq!(copied, strings);
    }
}
