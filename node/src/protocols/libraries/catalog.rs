//! The function libraries of a cluster, as a CRDT: for each name, the latest load or delete wins.
//!
//! Snapshots contain these types, so they are a stored format.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_crdt::Stamp;
use serde::{Deserialize, Serialize};

/// The size of all libraries above which no more are loaded. Concurrent loads can exceed it.
pub(super) const BYTES_LIMIT: usize = 4 * 1024 * 1024;
/// The size that a library or a function counts for besides its texts. It also bounds their number.
const OVERHEAD_BYTES: usize = 256;
pub(super) const NAME_BYTES_LIMIT: usize = 256;

/// The latest change of a name. `None` is a delete.
pub(super) type Record = (Stamp, Option<Library>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Library {
    pub(crate) name: String,
    pub(crate) source: Bytes,
    /// What the source registers. It is kept so that listing and routing need no interpreter.
    pub(crate) functions: Vec<Function>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) description: Option<Bytes>,
    /// One bit for each of [`FLAG_NAMES`](Self::FLAG_NAMES), starting with the lowest.
    pub(crate) flags: u8,
}

/// How added libraries treat the existing ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    /// A name that exists is an error.
    #[cfg(feature = "scripts")]
    Append,
    Replace,
    /// All existing libraries are deleted.
    Flush,
}

/// The reason why a change was refused. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("Library '{0}' already exists")]
    LibraryExists(String),
    #[error("Function {0} already exists")]
    FunctionExists(String),
    #[cfg(feature = "scripts")]
    #[error("Library not found")]
    NotFound,
    #[error("the name of a library may have at most {NAME_BYTES_LIMIT} bytes")]
    NameTooLong,
    #[error("all libraries together may take at most {} MiB: delete some first", BYTES_LIMIT >> 20)]
    Full,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    /// The stamp of the latest flush, which deletes every earlier library.
    pub(super) flushed: Option<Stamp>,
    pub(super) records: BTreeMap<String, Record>,
}

/// The stamps of a catalog, from which another node finds what it lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    flushed: Option<Stamp>,
    stamps: BTreeMap<String, Stamp>,
}

#[cfg(feature = "scripts")]
impl Function {
    pub(crate) const FLAG_NAMES: [&str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
    pub(crate) const NO_WRITES: u8 = 1;
    pub(crate) const ALLOW_OOM: u8 = 2;
}

impl Library {
    pub(super) fn bytes(&self) -> usize {
        let of_function = |function: &Function| {
            OVERHEAD_BYTES + function.name.len() + function.description.as_ref().map_or(0, Bytes::len)
        };
        OVERHEAD_BYTES + self.source.len() + self.functions.iter().map(of_function).sum::<usize>()
    }
}

impl Catalog {
    /// Returns whether the catalog has never been changed.
    pub(crate) fn is_empty(&self) -> bool {
        self.flushed.is_none() && self.records.is_empty()
    }

    /// Returns the libraries in the order of their names, each with the stamp of its load.
    pub(crate) fn libraries(&self) -> impl Iterator<Item = (Stamp, &Library)> {
        self.records.values().filter_map(|(stamp, library)| Some((*stamp, library.as_ref()?)))
    }

    /// Returns libraries that can be loaded together. Concurrent loads may have registered one function name twice, and
    /// then the earlier library is left out.
    pub(crate) fn loadable(&self) -> Vec<Library> {
        let mut by_age = Vec::from_iter(self.libraries());
        by_age.sort_unstable_by_key(|(stamp, _)| Reverse(*stamp));
        let mut taken = BTreeSet::new();
        let mut loadable = Vec::new();
        for (_, library) in by_age {
            let names = library.functions.iter().map(|function| function.name.to_ascii_lowercase());
            if names.clone().any(|name| taken.contains(&name)) {
                tracing::warn!(library = %library.name, "left out a library, because a later one has one of its functions");
            } else {
                taken.extend(names);
                loadable.push(library.clone());
            }
        }
        loadable.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        loadable
    }

    /// Returns the stamp of the latest change.
    pub(crate) fn latest(&self) -> Option<Stamp> {
        self.stamps().max().max(self.flushed)
    }

    /// Returns the latest change of each name: the source that was loaded, or `None` for a delete.
    pub(super) fn changes(&self) -> impl Iterator<Item = (&str, Option<&Bytes>)> {
        self.records.iter().map(|(name, (_, library))| (name.as_str(), library.as_ref().map(|it| &it.source)))
    }

    /// Returns whether this is one of the [`changes`](Self::changes).
    pub(super) fn is_latest(&self, name: &str, source: Option<&Bytes>) -> bool {
        self.records.get(name).is_some_and(|(_, library)| library.as_ref().map(|it| &it.source) == source)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.library(name).is_some()
    }

    pub(super) fn library(&self, name: &str) -> Option<&Library> {
        self.records.get(name)?.1.as_ref()
    }

    /// Returns whether a change with this stamp wins over all that the catalog has.
    pub(super) fn is_new(&self, name: &str, stamp: Stamp) -> bool {
        Some(stamp) > self.flushed.max(self.records.get(name).map(|(stamp, _)| *stamp))
    }

    /// Merges another catalog or a part of one.
    pub(crate) fn merge(&mut self, other: Self) {
        let flushed = self.flushed.max(other.flushed);
        self.flushed = flushed;
        self.records.retain(|_, (stamp, _)| Some(*stamp) > flushed);
        for (name, record) in other.records {
            if self.is_new(&name, record.0) {
                self.records.insert(name, record);
            }
        }
    }

    pub(super) fn undo(&mut self, is_undone: &dyn Fn(Stamp) -> bool) {
        self.flushed.take_if(|stamp| is_undone(*stamp));
        self.records.retain(|_, (stamp, _)| !is_undone(*stamp));
    }

    pub(super) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.records.values().map(|(stamp, _)| *stamp)
    }

    pub(crate) fn summary(&self) -> Summary {
        let stamps = self.records.iter().map(|(name, (stamp, _))| (name.clone(), *stamp)).collect();
        Summary { flushed: self.flushed, stamps }
    }

    /// Returns the changes that a node with this summary lacks, as far as they fit into one message.
    pub(crate) fn news_for(&self, theirs: &Summary) -> Self {
        let mut news =
            Self { flushed: self.flushed.filter(|_| self.flushed > theirs.flushed), ..Self::default() };
        let mut bytes = 0;
        for (name, (stamp, library)) in &self.records {
            if bytes <= BYTES_LIMIT && Some(*stamp) > theirs.flushed.max(theirs.stamps.get(name).copied()) {
                bytes += library.as_ref().map_or(0, Library::bytes);
                news.records.insert(name.clone(), (*stamp, library.clone()));
            }
        }
        news
    }
}
