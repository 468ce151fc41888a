//! The replicated state in encoded parts, for Raft's snapshots and for the next generation.

use std::io;

use bytes::Bytes;
use rumour_transport::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The size at which a part ends. The last item may exceed it.
const PART_BYTES: usize = 256 * 1024;

/// A sequence of items in parts that each fit into a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) parts: Vec<Bytes>,
    /// Whether these are only the first parts, because the state is still being imported.
    pub(crate) is_partial: bool,
}

impl Image {
    pub(super) fn encode(items: impl Iterator<Item = impl Serialize>) -> io::Result<Self> {
        let mut parts = Vec::new();
        let mut part = Vec::new();
        for item in items {
            codec::encode_onto(&mut part, &item).map_err(io::Error::other)?;
            if part.len() >= PART_BYTES {
                parts.push(std::mem::take(&mut part).into());
            }
        }
        parts.extend((!part.is_empty()).then(|| part.into()));
        Ok(Self { parts, is_partial: false })
    }

    pub(super) fn decode<T: DeserializeOwned>(&self, mut take: impl FnMut(T)) -> io::Result<()> {
        for part in &self.parts {
            let mut rest = &part[..];
            while !rest.is_empty() {
                take(codec::decode_next(&mut rest).map_err(io::Error::other)?);
            }
        }
        Ok(())
    }
}
