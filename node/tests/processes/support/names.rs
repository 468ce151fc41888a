//! Controls the name lookups of nodes.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Node, Spec, TempDir, printed_by};

/// A fake resolver that controls the results of the nodes' name lookups.
pub(crate) struct Names {
    resolver: PathBuf,
    addresses: PathBuf,
    delay_s: u32,
}

impl Names {
    /// Builds the resolver. Lookups get no response until addresses are set.
    pub(crate) fn new(dir: &TempDir) -> Self {
        let names = Self {
            resolver: dir.path().join("resolver.so"),
            addresses: dir.path().join("addresses"),
            delay_s: 0,
        };
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/support/resolver.c");
        // `cc` is available, because the Rust build uses it as the linker.
        printed_by(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&names.resolver, &source]));
        names
    }

    /// Builds a resolver that gives the loopback address after 5 s, as one does whose first name server is silent.
    pub(crate) fn slow(dir: &TempDir) -> Self {
        let names = Self { delay_s: 5, ..Self::new(dir) };
        names.lead_to(&["127.0.0.1"]);
        names
    }

    /// Makes every name resolve to these addresses.
    pub(crate) fn lead_to(&self, addresses: &[&str]) {
        let written = self.addresses.with_extension("new");
        std::fs::write(&written, addresses.join("\n")).expect("the directory takes files");
        std::fs::rename(written, &self.addresses).expect("the directory takes files");
    }

    pub(crate) fn start(&self, spec: &Spec) -> Node {
        spec.start_as(|command| {
            command.env("LD_PRELOAD", &self.resolver).env("ADDRESSES", &self.addresses);
            command.env("DELAY_S", self.delay_s.to_string());
        })
    }
}
