//! Determines which keys have a source on a node, so that `import` and `bench` do not overwrite them.

use std::cmp::Reverse;

use redis_rs::Value;

use super::Failure;
use super::redis_client::{Connection, encode, field, text};

/// The known sources of a node's namespaces. Keys whose status is unknown must be [probed](probe).
pub(super) struct SourcedKeys {
    /// Longest prefix first. The empty prefix stands for all other keys.
    namespaces: Vec<Namespace>,
}

struct Namespace {
    prefix: String,
    has_source: bool,
}

impl SourcedKeys {
    /// Returns the value for a server that has no sources.
    pub(super) fn none() -> Self {
        Self { namespaces: vec![Namespace { prefix: String::new(), has_source: false }] }
    }

    /// Returns the value for a server that does not list its namespaces.
    pub(super) fn unknown() -> Self {
        Self { namespaces: Vec::new() }
    }

    pub(super) fn ask(connection: &mut Connection) -> Result<Self, Failure> {
        if connection.info("server", "rumour_version")? == Ok(None) {
            return Ok(Self::none());
        }
        let Value::Array(listed) = connection.call(&["RUMOUR.NAMESPACE", "LIST"])? else {
            return Ok(Self::unknown());
        };
        let namespace = |about| {
            let prefix = text(field(about, "prefix")?)?.to_owned();
            Some(Namespace { prefix, has_source: field(about, "source").is_some() })
        };
        let Some(mut namespaces) = listed.iter().map(namespace).collect::<Option<Vec<_>>>() else {
            return Ok(Self::unknown());
        };
        namespaces.extend(Self::none().namespaces);
        namespaces.sort_by_key(|one| Reverse(one.prefix.len()));
        Ok(Self { namespaces })
    }

    /// Whether a key of database 0 has a source, if that is known. Other databases have no sources.
    pub(super) fn contains(&self, key: &[u8]) -> Option<bool> {
        self.namespaces.iter().find(|one| key.starts_with(one.prefix.as_bytes())).map(|one| one.has_source)
    }

    pub(super) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.namespaces.iter().map(|one| one.prefix.as_str())
    }
}

/// Returns a request that tests whether writes to a key go to a source. It needs only the permission for
/// `SET`.
///
/// It always fails and changes nothing, because its options contradict each other. A node checks for a source before it reads the options.
pub(super) fn probe(key: &[u8]) -> Vec<u8> {
    encode(&[b"SET", key, b"", b"NX", b"XX"])
}

/// Returns whether `error` is the reply to a [`probe`] of a key whose writes stay in the cache.
pub(super) fn is_cache_only_reply(error: &str) -> bool {
    error == "ERR syntax error"
}

/// Returns whether `error` is the reply to a [`probe`], or any other conditional write, of a key whose writes
/// go to a source.
pub(super) fn is_refused_for_source(error: &str) -> bool {
    error.starts_with("ERR keys that are written to a source")
}
