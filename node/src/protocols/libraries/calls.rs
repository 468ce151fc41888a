//! The operations on libraries that only a node with an interpreter needs.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::Stamp;

use super::{Catalog, Library, LibraryError, LibraryService, Policy, Refusal, State};

/// What is needed to call a function.
#[derive(Debug, Clone)]
pub(crate) struct Callee {
    /// The stamp of the library's load, which identifies its source.
    pub(crate) version: Stamp,
    pub(crate) source: Bytes,
    pub(crate) flags: u8,
}

/// The functions by their names in lower case.
pub(super) type Callees = BTreeMap<Vec<u8>, Callee>;

/// If concurrent loads have registered one name twice, the later library wins.
pub(super) fn index(catalog: &Catalog) -> Callees {
    let mut libraries = Vec::from_iter(catalog.libraries());
    let mut callees = Callees::new();
    libraries.sort_unstable_by_key(|(stamp, _)| *stamp);
    for (version, Library { source, functions, .. }) in libraries {
        for function in functions {
            let callee = Callee { version, source: source.clone(), flags: function.flags };
            callees.insert(function.name.as_bytes().to_ascii_lowercase(), callee);
        }
    }
    callees
}

impl State {
    /// Returns the policy under which `libraries` are added. An [echo](super::echoes) may replace its original.
    pub(super) fn policy_for(&self, libraries: &[Library], asked: Policy) -> Policy {
        let is_echo =
            |library: &Library| self.own.is_echo(&self.catalog, &library.name, Some(&library.source));
        if asked == Policy::Append && libraries.iter().all(is_echo) { Policy::Replace } else { asked }
    }
}

impl LibraryService {
    /// Returns the function whose name is `name` in lower case.
    pub(crate) fn callee(&self, name: &[u8]) -> Option<Callee> {
        self.state.read().callees.get(name).cloned()
    }

    /// Returns the libraries in the order of their names.
    pub(crate) fn list(&self) -> Vec<Library> {
        self.state.read().catalog.libraries().map(|(_, library)| library.clone()).collect()
    }

    /// See [`Catalog::loadable`].
    pub(crate) fn loadable(&self) -> Vec<Library> {
        self.state.read().catalog.loadable()
    }

    /// Deletes a library on this node. The caller must [`spread`](Self::spread) the change.
    pub(crate) fn delete(&self, name: &str) -> Result<(), LibraryError> {
        self.change(|State { catalog, own, .. }| {
            if !catalog.has(name) && !own.is_echo(catalog, name, None) {
                return Err(Refusal::NotFound);
            }
            catalog.delete(name, |above| self.peers.replica.clock.mint(above));
            own.record(name, None);
            Ok(())
        })
    }
}
