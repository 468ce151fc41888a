//! The function libraries of a cluster, as a CRDT: for each name, the latest load or delete wins.
//!
//! Snapshots contain these types, so they are a stored format.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_crdt::Stamp;
use serde::{Deserialize, Serialize};

/// The size of all libraries above which no more are loaded. Concurrent loads can exceed it.
const BYTES_LIMIT: usize = 4 * 1024 * 1024;
/// The size that a library or a function counts for besides its texts. It also bounds their number.
const OVERHEAD_BYTES: usize = 256;
const NAME_BYTES_LIMIT: usize = 256;
/// The number of deletes that are remembered. A node that is away for more can bring a library back.
const DELETES_LIMIT: usize = 1024;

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
    flushed: Option<Stamp>,
    /// The latest change of each name. `None` is a delete.
    records: BTreeMap<String, (Stamp, Option<Library>)>,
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
    fn bytes(&self) -> usize {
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

    /// Adds all of the libraries, or none. `mint` returns a new stamp that is later than its argument.
    pub(crate) fn add(
        &mut self,
        libraries: Vec<Library>,
        policy: Policy,
        mut mint: impl FnMut(Option<Stamp>) -> Stamp,
    ) -> Result<(), Refusal> {
        let before = self.latest();
        let mut next = self.clone();
        if policy == Policy::Flush {
            next = Self { flushed: Some(mint(before)), records: BTreeMap::new() };
        }
        let grows = !libraries.is_empty();
        for library in libraries {
            if library.name.len() > NAME_BYTES_LIMIT {
                return Err(Refusal::NameTooLong);
            }
            if policy != Policy::Replace && next.has(&library.name) {
                return Err(Refusal::LibraryExists(library.name));
            }
            next.records.insert(library.name.clone(), (mint(before), Some(library)));
        }
        // Earlier libraries may clash with each other after concurrent loads, which is not this change's fault.
        let (added, earlier): (Vec<_>, Vec<_>) =
            next.libraries().partition(|(stamp, _)| Some(*stamp) > before);
        let kept = earlier.iter().flat_map(|(_, library)| &library.functions);
        let mut names = BTreeSet::from_iter(kept.map(|function| function.name.to_ascii_lowercase()));
        for function in added.iter().flat_map(|(_, library)| &library.functions) {
            if !names.insert(function.name.to_ascii_lowercase()) {
                return Err(Refusal::FunctionExists(function.name.clone()));
            }
        }
        if grows && next.libraries().map(|(_, library)| library.bytes()).sum::<usize>() > BYTES_LIMIT {
            return Err(Refusal::Full);
        }
        *self = next;
        Ok(())
    }

    #[cfg(feature = "scripts")]
    pub(crate) fn delete(&mut self, name: &str, mint: impl FnOnce(Option<Stamp>) -> Stamp) {
        let stamp = mint(self.latest());
        self.records.insert(name.to_owned(), (stamp, None));
        self.forget_old_deletes();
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
        self.records.get(name).is_some_and(|(_, library)| library.is_some())
    }

    /// Merges another catalog or a part of one. Returns whether anything was new.
    pub(crate) fn merge(&mut self, other: Self) -> bool {
        let mut is_new = other.flushed > self.flushed;
        let flushed = self.flushed.max(other.flushed);
        self.flushed = flushed;
        self.records.retain(|_, (stamp, _)| Some(*stamp) > flushed);
        for (name, record) in other.records {
            if Some(record.0) > flushed.max(self.records.get(&name).map(|(stamp, _)| *stamp)) {
                self.records.insert(name, record);
                is_new = true;
            }
        }
        self.forget_old_deletes();
        is_new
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

    fn forget_old_deletes(&mut self) {
        let deletes = self.records.values().filter(|(_, library)| library.is_none());
        let mut stamps = Vec::from_iter(deletes.map(|(stamp, _)| *stamp));
        stamps.sort_unstable();
        let newest_forgotten = stamps.iter().rev().nth(DELETES_LIMIT).copied();
        self.records.retain(|_, (stamp, library)| library.is_some() || Some(*stamp) > newest_forgotten);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::engine_at;

    fn library(name: &str, function: &str) -> Library {
        let functions = vec![Function { name: function.to_owned(), description: None, flags: 0 }];
        Library { name: name.to_owned(), source: Bytes::new(), functions }
    }

    fn names(catalog: &Catalog) -> Vec<&str> {
        catalog.libraries().map(|(_, library)| &library.name[..]).collect()
    }

    #[test]
    fn refused_change_leaves_the_catalog_as_it_was() {
        let (replica, mut catalog) = (engine_at(1, 1_000_000), Catalog::default());
        let mint = |above| replica.clock.mint(above);
        catalog.add(vec![library("a", "f")], Policy::Append, mint).unwrap();
        let large = Library { source: vec![b' '; BYTES_LIMIT].into(), ..library("c", "h") };
        for (last, policy, refusal) in [
            (library("a", "h"), Policy::Append, Refusal::LibraryExists("a".to_owned())),
            (library("c", "F"), Policy::Replace, Refusal::FunctionExists("F".to_owned())),
            (library("c", "g"), Policy::Flush, Refusal::FunctionExists("g".to_owned())),
            (library(&"c".repeat(257), "h"), Policy::Flush, Refusal::NameTooLong),
            (large, Policy::Flush, Refusal::Full),
        ] {
            let before = catalog.clone();
            assert_eq!(catalog.add(vec![library("b", "g"), last], policy, mint), Err(refusal));
            assert_eq!(catalog, before);
        }
        assert_eq!(catalog.add(vec![library("a", "f")], Policy::Replace, mint), Ok(()));
    }

    #[test]
    fn only_the_later_of_two_clashing_libraries_is_loadable() {
        let (replica, mut left, mut right) =
            (engine_at(1, 1_000_000), Catalog::default(), Catalog::default());
        let mint = |above| replica.clock.mint(above);
        left.add(vec![library("earlier", "f"), library("other", "g")], Policy::Append, mint).unwrap();
        right.add(vec![library("later", "F")], Policy::Append, mint).unwrap();
        left.merge(right);
        assert_eq!(left.loadable(), [library("later", "F"), library("other", "g")]);
    }

    #[test]
    fn loads_deletes_and_flushes_of_two_sides_merge() {
        let (replica, mut left) = (engine_at(1, 1_000_000), Catalog::default());
        let mint = |above| replica.clock.mint(above);
        left.add(vec![library("deleted", "d"), library("kept", "k")], Policy::Append, mint).unwrap();
        let mut right = left.clone();
        left.delete("deleted", mint);
        right.add(vec![library("new", "n")], Policy::Append, mint).unwrap();
        let outdated = right.clone();
        assert!(left.merge(right.news_for(&left.summary())) && right.merge(left.news_for(&right.summary())));
        assert_eq!((names(&left), &left), (vec!["kept", "new"], &right));
        assert!(left.news_for(&right.summary()).is_empty());

        left.add(Vec::new(), Policy::Flush, mint).unwrap();
        right.add(vec![library("later", "l")], Policy::Append, mint).unwrap();
        assert!(!left.merge(outdated) && right.merge(left));
        assert_eq!(names(&right), ["later"]);
    }
}
