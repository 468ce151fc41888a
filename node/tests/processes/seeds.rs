//! Tests of seeds given as host names, with changing addresses and an unresponsive name server.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Node, PATIENCE, Spec, TempDir, free_ports, printed_by, wait_for};

/// A fake resolver that controls the results of the nodes' name lookups.
struct Names {
    resolver: PathBuf,
    addresses: PathBuf,
}

impl Names {
    /// Builds the resolver. Lookups get no response until addresses are set.
    fn new(dir: &TempDir) -> Self {
        let names =
            Self { resolver: dir.path().join("resolver.so"), addresses: dir.path().join("addresses") };
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/support/resolver.c");
        // `cc` is available, because the Rust build uses it as the linker.
        printed_by(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&names.resolver, &source]));
        names
    }

    /// Makes every name resolve to these addresses.
    fn lead_to(&self, addresses: &[&str]) {
        let written = self.addresses.with_extension("new");
        std::fs::write(&written, addresses.join("\n")).expect("the directory takes files");
        std::fs::rename(written, &self.addresses).expect("the directory takes files");
    }

    fn start(&self, spec: &Spec) -> Node {
        spec.start_as(|command| {
            command.env("LD_PRELOAD", &self.resolver).env("ADDRESSES", &self.addresses);
        })
    }
}

#[test]
fn seed_name_is_resolved_again_until_it_yields_peers() {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    names.lead_to(&["127.0.0.1"]);
    let together = |name: &str| Spec::keyed(&dir, name).with("--bootstrap-expect", "2");
    let first = together("a");
    let port = first.peer();
    let first = names.start(&first.with("--seed", &format!("peers.test:{port}")));
    first.wait_status(PATIENCE, |status| status["seeds"][0]["reached"] == true);
    // The second node's only seed is dead, so it cannot find the first node by itself.
    let second =
        together("b").replacing("--listen", &format!("127.0.0.2:{port}")).seed(free_ports(1)).start();
    names.lead_to(&["127.0.0.1", "127.0.0.9", "127.0.0.2"]);
    for node in [&first, &second] {
        node.wait_members(&["a healthy", "b healthy"], PATIENCE);
        node.wait_member(PATIENCE);
    }
}

#[test]
fn a_node_stops_in_time_although_no_name_server_answers() {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    let mut node = names.start(&Spec::keyed(&dir, "a").with("--seed", "peers.test:7400"));
    wait_for("its admin door is open", PATIENCE, || node.try_status());
    assert_eq!(node.terminate(), Some(0));
}
