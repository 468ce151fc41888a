//! Reports of conflicts between two concurrent writes.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{Stamp, Written};
use rumour_transport::NodeId;
use serde::{Serialize, Serializer};

use crate::base::database::{database_of, name_of};

/// A report that this node merged two concurrent writes of one key, and one of them lost.
///
/// In JSON, keys and values are strings, with bytes that are not printable ASCII escaped as in `\x00`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ConflictReport {
    /// The key's namespace.
    pub namespace: Arc<str>,
    /// The key. JSON has the database number, and the key as the clients of that database write it.
    #[serde(flatten, serialize_with = "placed")]
    pub key: Bytes,
    /// The collection element that both writes changed, or `None` if they wrote the whole key.
    #[serde(serialize_with = "escaped_or_null")]
    pub element: Option<Bytes>,
    /// The write that lost.
    pub losing: ConflictSide,
    /// The write that won.
    pub winning: ConflictSide,
}

/// One of the two writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ConflictSide {
    /// The write's stamp, which gives its time and incarnation.
    #[serde(serialize_with = "displayed")]
    pub stamp: Stamp,
    /// The node that made the write, if this node has connected to that incarnation.
    pub node: Option<NodeId>,
    /// The data that was written.
    #[serde(serialize_with = "described")]
    pub written: Written,
}

/// The JSON form of a key: its database and name.
#[derive(Serialize)]
struct Placed {
    database: u8,
    key: String,
}

fn placed<S: Serializer>(key: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    Placed { database: database_of(key), key: name_of(key).escape_ascii().to_string() }.serialize(serializer)
}

fn escaped_or_null<S: Serializer>(bytes: &Option<Bytes>, serializer: S) -> Result<S::Ok, S::Error> {
    bytes.as_ref().map(|bytes| bytes.escape_ascii().to_string()).serialize(serializer)
}

fn displayed<S: Serializer>(stamp: &Stamp, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(stamp)
}

/// The JSON form of a write: its kind, and its value if it had one.
#[derive(Serialize)]
struct Described {
    what: &'static str,
    value: Option<String>,
    kind: Option<rumour_crdt::Kind>,
}

fn described<S: Serializer>(written: &Written, serializer: S) -> Result<S::Ok, S::Error> {
    let (what, value, kind) = match written {
        Written::Value(value) => ("value", Some(value.escape_ascii().to_string()), None),
        Written::Deleted => ("deleted", None, None),
        Written::Expired => ("expired", None, None),
        Written::Elements(kind, _) => ("elements", None, Some(*kind)),
    };
    Described { what, value, kind }.serialize(serializer)
}
