//! The operations on libraries that only a node with an interpreter needs.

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

impl State {
    /// Returns the policy under which `libraries` are added. An [echo](super::echoes) may replace its original.
    pub(super) fn policy_for(&self, libraries: &[Library], asked: Policy) -> Policy {
        let is_echo =
            |library: &Library| self.own.is_echo(self.catalog(), &library.name, Some(&library.source));
        if asked == Policy::Append && libraries.iter().all(is_echo) { Policy::Replace } else { asked }
    }
}

impl LibraryService {
    /// Returns the function whose name is `name` in lower case.
    pub(crate) fn callee(&self, name: &[u8]) -> Option<Callee> {
        let state = self.state.read();
        let (version, library, flags) = state.loaded.find(name)?;
        Some(Callee { version, source: library.source.clone(), flags })
    }

    /// Returns the libraries in the order of their names.
    pub(crate) fn list(&self) -> Vec<Library> {
        self.state.read().catalog().libraries().map(|(_, library)| library.clone()).collect()
    }

    /// See [`Catalog::loadable`].
    pub(crate) fn loadable(&self) -> Vec<Library> {
        self.state.read().catalog().loadable()
    }

    /// Deletes a library on this node. The caller must [`spread`](Self::spread) the change.
    pub(crate) fn delete(&self, name: &str) -> Result<Catalog, LibraryError> {
        self.change(|state| {
            if !state.catalog().has(name) && !state.own.is_echo(state.catalog(), name, None) {
                return Err(Refusal::NotFound);
            }
            Ok(state.loaded.deletion(name, |above| self.peers.replica.clock.mint(above)))
        })
    }
}
