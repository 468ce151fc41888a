//! The requests with which a node reads keys from its peers.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::{Entry, Hlc};
use rumour_transport::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use super::positions::Positions;
use crate::cluster::configuration::ConfigProgress;
use crate::protocols::peers::{Rpc, VERSION_6};
use crate::replica::progress::Doubt;

/// A request for keys that the sender has evicted, or that it reads from other owners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadRequest {
    pub(crate) clock: Hlc,
    pub(crate) keys: Vec<RequestedKey>,
    pub(crate) wanted: Wanted,
}

impl Rpc for ReadRequest {
    const KIND: u8 = 26;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    const STREAMED: bool = true;
    type Reply = ReadReply;

    /// Lets the keys share the body's memory.
    fn decode(body: &Bytes) -> Result<Self, CodecError> {
        let mut rest = &body[..];
        let (clock, count): (Hlc, usize) = codec::decode_next(&mut rest)?;
        let mut keys = Vec::with_capacity(count.min(super::KEYS_LIMIT));
        for _ in 0..count {
            let (key, held) = codec::decode_next(&mut rest)?;
            keys.push(RequestedKey { key: body.slice_ref(key), held });
        }
        Ok(Self { clock, keys, wanted: codec::decode(rest)? })
    }
}

/// A [`ReadRequest`] that includes large keys, of which the sender wants the positions instead of the entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PositionsRequest {
    pub(crate) read: ReadRequest,
    /// The indices of those keys, in ascending order.
    pub(crate) large: Vec<u32>,
}

impl Rpc for PositionsRequest {
    const KIND: u8 = 60;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    const STREAMED: bool = true;
    type Reply = PositionsReply;
}

/// The response to a [`PositionsRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PositionsReply {
    pub(crate) read: ReadReply,
    /// The positions of the keys that are large at the replier too, by index in the request.
    pub(crate) positions: Vec<(u32, Positions)>,
}

/// The kind of data that a read request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Wanted {
    /// Never sent. It keeps the numbers that the other variants have on the wire.
    Unused,
    /// The receiver's whole state at the time of the request. The sender has that state by the time of the
    /// reply.
    Latest,
    /// Like `Latest`, except that large keys of which the sender holds nothing are only listed by name.
    Small,
}

/// One key in a read request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestedKey {
    pub(crate) key: Bytes,
    /// The sender's version, if it holds the whole key. An entry with that version need not be sent.
    pub(crate) held: Option<u64>,
}

/// The replier's state of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplierKeyState {
    pub(crate) version: Option<u64>,
    /// Whether the replier holds the key's slot completely.
    pub(crate) whole: bool,
}

/// The response to a [`ReadRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReadReply {
    pub(crate) clock: Hlc,
    /// The replier's entries for the requested keys.
    pub(crate) entries: Vec<(Bytes, Entry)>,
    /// Keys that were left out because only [small](Wanted::Small) keys were requested.
    pub(crate) large: Vec<Bytes>,
    /// The state of each processed key, in request order. The remaining keys must be requested again.
    pub(crate) held: Vec<ReplierKeyState>,
    /// The replier's configuration progress after the lookup.
    pub(crate) progress: ConfigProgress,
    /// The keys that the replier may have evicted, by index in the request, with its doubts about other
    /// owners' copies.
    pub(crate) evicted: BTreeMap<u32, Vec<Doubt>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_request_decodes_as_its_derived_form_does() {
        let keys =
            [("", None), ("key", Some(u64::MAX))].map(|(key, held)| RequestedKey { key: key.into(), held });
        let request = ReadRequest { clock: Hlc::MAX, keys: keys.to_vec(), wanted: Wanted::Small };
        let body = codec::encode(&request).expect("it is small");
        assert_eq!(ReadRequest::decode(&body), Ok(request));
        assert!((0..body.len()).all(|end| ReadRequest::decode(&body.slice(..end)).is_err()));
        assert!(ReadRequest::decode(&[&body[..], &[0]].concat().into()).is_err());
    }
}
