//! A node's catalog with its indexes, so that a change costs what it loads, however many libraries there are.

use std::collections::{BTreeMap, BTreeSet};

use rumour_crdt::Stamp;

use super::catalog::{BYTES_LIMIT, Catalog, Library, NAME_BYTES_LIMIT, Policy, Record, Refusal};

/// The number of deletes that are remembered. A node that is away for more can bring a library back.
const DELETES_LIMIT: usize = 1024;

/// The libraries that a node has.
#[derive(Debug, Clone, Default)]
pub(super) struct Loaded {
    catalog: Catalog,
    /// For each function name in lower case, the stamp and name of its library, and its flags. Only concurrent loads
    /// register a name twice.
    functions: BTreeMap<Vec<u8>, Vec<(Stamp, String, u8)>>,
    deletes: BTreeSet<(Stamp, String)>,
    bytes: usize,
    latest: Option<Stamp>,
}

impl Loaded {
    fn of(catalog: Catalog) -> Self {
        let mut loaded = Self { latest: catalog.flushed, ..Self::default() };
        loaded.catalog.flushed = catalog.flushed;
        catalog.records.into_iter().for_each(|(name, record)| loaded.insert(name, record));
        loaded
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the change that adds all of the libraries. `mint` returns a new stamp that is later than its argument.
    pub(super) fn addition(
        &self,
        libraries: Vec<Library>,
        policy: Policy,
        mut mint: impl FnMut(Option<Stamp>) -> Stamp,
    ) -> Result<Catalog, Refusal> {
        let empty = Self::default();
        let kept = if policy == Policy::Flush { &empty } else { self };
        let mut news =
            Catalog { flushed: (policy == Policy::Flush).then(|| mint(self.latest)), ..Catalog::default() };
        for library in libraries {
            if library.name.len() > NAME_BYTES_LIMIT {
                return Err(Refusal::NameTooLong);
            }
            if policy != Policy::Replace && (kept.catalog.has(&library.name) || news.has(&library.name)) {
                return Err(Refusal::LibraryExists(library.name));
            }
            news.records.insert(library.name.clone(), (mint(self.latest), Some(library)));
        }
        kept.check(&news)?;
        Ok(news)
    }

    /// Checks that new libraries fit beside those that they do not replace.
    fn check(&self, news: &Catalog) -> Result<(), Refusal> {
        let mut names = BTreeSet::new();
        let mut bytes = self.bytes;
        for (_, library) in news.libraries() {
            for function in &library.functions {
                let name = function.name.as_bytes().to_ascii_lowercase();
                let is_taken =
                    self.functions.get(&name).into_iter().flatten().any(|(_, owner, _)| !news.has(owner));
                if is_taken || !names.insert(name) {
                    return Err(Refusal::FunctionExists(function.name.clone()));
                }
            }
            bytes = bytes + library.bytes() - self.catalog.library(&library.name).map_or(0, Library::bytes);
        }
        if bytes > BYTES_LIMIT && !news.records.is_empty() { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Returns the change that deletes a library.
    #[cfg(feature = "scripts")]
    pub(super) fn deletion(&self, name: &str, mint: impl FnOnce(Option<Stamp>) -> Stamp) -> Catalog {
        Catalog { flushed: None, records: [(name.to_owned(), (mint(self.latest), None))].into() }
    }

    /// Merges a change. Returns whether anything was new.
    pub(super) fn merge(&mut self, news: Catalog) -> bool {
        if news.flushed > self.catalog.flushed {
            self.rebuild(|catalog| catalog.merge(news));
            return true;
        }
        let mut is_new = false;
        for (name, record) in news.records {
            if self.catalog.is_new(&name, record.0) {
                self.insert(name, record);
                is_new = true;
            }
        }
        is_new
    }

    /// Changes the catalog in any way, and indexes it anew.
    pub(super) fn rebuild(&mut self, change: impl FnOnce(&mut Catalog)) {
        change(&mut self.catalog);
        *self = Self::of(std::mem::take(&mut self.catalog));
    }

    /// Returns the latest library that registers a function, with its stamp and the function's flags.
    #[cfg(feature = "scripts")]
    pub(super) fn find(&self, name: &[u8]) -> Option<(Stamp, &Library, u8)> {
        let (stamp, library, flags) = self.functions.get(name)?.iter().max()?;
        Some((*stamp, self.catalog.library(library)?, *flags))
    }

    fn insert(&mut self, name: String, (stamp, library): Record) {
        self.remove(&name);
        self.latest = self.latest.max(Some(stamp));
        if let Some(library) = &library {
            self.bytes += library.bytes();
            for function in &library.functions {
                let owners = self.functions.entry(function.name.as_bytes().to_ascii_lowercase()).or_default();
                owners.push((stamp, name.clone(), function.flags));
            }
        } else {
            self.deletes.insert((stamp, name.clone()));
        }
        self.catalog.records.insert(name, (stamp, library));
        if self.deletes.len() > DELETES_LIMIT
            && let Some((_, oldest)) = self.deletes.pop_first()
        {
            self.catalog.records.remove(&oldest);
        }
    }

    fn remove(&mut self, name: &str) {
        let Some((name, (stamp, library))) = self.catalog.records.remove_entry(name) else { return };
        let Some(library) = library else {
            self.deletes.remove(&(stamp, name));
            return;
        };
        self.bytes -= library.bytes();
        for function in &library.functions {
            let function = function.name.as_bytes().to_ascii_lowercase();
            let Some(owners) = self.functions.get_mut(&function) else { continue };
            owners.retain(|(_, owner, _)| *owner != name);
            if owners.is_empty() {
                self.functions.remove(&function);
            }
        }
    }
}

#[cfg(feature = "scripts")]
#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::engine::testing::engine_at;
    use crate::protocols::libraries::Function;

    fn library(name: &str, function: &str) -> Library {
        let functions = vec![Function { name: function.to_owned(), description: None, flags: 0 }];
        Library { name: name.to_owned(), source: Bytes::new(), functions }
    }

    fn add(
        loaded: &mut Loaded,
        libraries: Vec<Library>,
        policy: Policy,
        mint: impl Fn(Option<Stamp>) -> Stamp,
    ) {
        let news = loaded.addition(libraries, policy, mint).unwrap();
        assert!(loaded.merge(news));
    }

    fn names(loaded: &Loaded) -> Vec<&str> {
        loaded.catalog.libraries().map(|(_, library)| &library.name[..]).collect()
    }

    #[test]
    fn one_refused_library_refuses_the_whole_change() {
        let (replica, mut loaded) = (engine_at(1, 1_000_000), Loaded::default());
        let mint = |above| replica.clock.mint(above);
        add(&mut loaded, vec![library("a", "f")], Policy::Append, mint);
        let large = Library { source: vec![b' '; BYTES_LIMIT].into(), ..library("c", "h") };
        for (last, policy, refusal) in [
            (library("a", "h"), Policy::Append, Refusal::LibraryExists("a".to_owned())),
            (library("c", "F"), Policy::Replace, Refusal::FunctionExists("F".to_owned())),
            (library("c", "g"), Policy::Flush, Refusal::FunctionExists("g".to_owned())),
            (library(&"c".repeat(257), "h"), Policy::Flush, Refusal::NameTooLong),
            (large, Policy::Flush, Refusal::Full),
        ] {
            assert_eq!(loaded.addition(vec![library("b", "g"), last], policy, mint), Err(refusal));
        }
        add(&mut loaded, vec![library("a", "g"), library("b", "f")], Policy::Replace, mint);
        assert_eq!([b"f", b"g"].map(|name| &loaded.find(name).unwrap().1.name[..]), ["b", "a"]);
        assert_eq!(loaded.bytes, 2 * library("a", "f").bytes());
    }

    #[test]
    fn later_of_two_clashing_libraries_is_called_and_loadable() {
        let (replica, mut left, mut right) = (engine_at(1, 1_000_000), Loaded::default(), Loaded::default());
        let mint = |above| replica.clock.mint(above);
        add(&mut left, vec![library("earlier", "f"), library("other", "g")], Policy::Append, mint);
        add(&mut right, vec![library("later", "F")], Policy::Append, mint);
        left.merge(right.catalog);
        assert_eq!(left.catalog.loadable(), [library("later", "F"), library("other", "g")]);
        assert_eq!(left.find(b"f").unwrap().1.name, "later");
        left.merge(left.deletion("later", mint));
        assert_eq!(left.find(b"f").unwrap().1.name, "earlier");
    }

    #[test]
    fn loads_deletes_and_flushes_of_two_sides_merge() {
        let (replica, mut left) = (engine_at(1, 1_000_000), Loaded::default());
        let mint = |above| replica.clock.mint(above);
        let news_for = |from: &Loaded, to: &Loaded| from.catalog.news_for(&to.catalog.summary());
        add(&mut left, vec![library("deleted", "d"), library("kept", "k")], Policy::Append, mint);
        let mut right = left.clone();
        left.merge(left.deletion("deleted", mint));
        add(&mut right, vec![library("new", "n")], Policy::Append, mint);
        let outdated = right.catalog.clone();
        assert!(left.merge(news_for(&right, &left)) && right.merge(news_for(&left, &right)));
        assert_eq!((names(&left), &left.catalog), (vec!["kept", "new"], &right.catalog));
        assert!(news_for(&left, &right).is_empty());

        add(&mut left, Vec::new(), Policy::Flush, mint);
        add(&mut right, vec![library("later", "l")], Policy::Append, mint);
        assert!(!left.merge(outdated) && right.merge(left.catalog));
        assert_eq!((names(&right), right.functions.len()), (vec!["later"], 1));
    }

    #[test]
    fn only_the_latest_deletes_are_remembered() {
        let (replica, mut loaded) = (engine_at(1, 1_000_000), Loaded::default());
        for number in 0..=DELETES_LIMIT {
            loaded.merge(loaded.deletion(&number.to_string(), |above| replica.clock.mint(above)));
        }
        assert!(loaded.catalog.records.len() == DELETES_LIMIT && !loaded.catalog.records.contains_key("0"));
    }
}
