//! Tests that stops, leaves and replacements lose nothing, in any order, number and pace.

mod cut;
mod full_cluster;
mod new_names;
mod restarts;
mod whole_service;

use std::time::Duration;

use crate::admin::wait_readyz;
use crate::slots::wait_settled;
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir, check_replies, eventually};

const KEYS: usize = 300;
const QUORUM: &str = "RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM";
/// A stop that waits for no timeout ends within this time, even on a busy machine.
const PROMPT_STOP: Duration = Duration::from_secs(20);

/// The answered writes and deletes, as reads with the replies that they must get.
struct Model {
    checks: Vec<(String, Reply)>,
    changes: usize,
}

impl Model {
    /// Writes every key to all its owners.
    #[track_caller]
    fn fill(node: &Node) -> Self {
        let writes = Vec::from_iter((0..KEYS).map(|key| (format!("SET key:{key} first"), Reply::ok())));
        check_replies(&mut node.client_with("RUMOUR.CONSISTENCY WRITE ALL"), &writes).unwrap();
        let checks = (0..KEYS).map(|key| (format!("GET key:{key}"), Reply::bulk("first"))).collect();
        Self { checks, changes: 0 }
    }

    /// Overwrites one key and deletes another at `Quorum`. Half of the keys never change, so their loss stays visible.
    #[track_caller]
    fn change(&mut self, node: &Node) {
        let written = 2 * self.changes % (KEYS / 2);
        let deleted = written + 1;
        let value = self.changes.to_string();
        self.changes += 1;

        let mut client = node.client_with(QUORUM);
        assert_eq!(client.say(&format!("SET key:{written} {value}")), Reply::ok());
        self.checks[written].1 = Reply::bulk(&value);
        let existed = self.checks[deleted].1 != Reply::Nil;
        assert_eq!(client.say(&format!("DEL key:{deleted}")), Reply::Number(existed.into()));
        self.checks[deleted].1 = Reply::Nil;
    }

    /// Keeps changing keys through `survivor` until the `stopping` nodes have exited, with code 0.
    #[track_caller]
    fn change_until_exit(&mut self, survivor: &Node, stopping: &mut [Node]) {
        eventually("the nodes exit", || {
            self.change(survivor);
            !stopping.iter_mut().any(Node::is_running)
        });
        wait_success(stopping);
    }

    /// Reads every key at `Quorum` through each node, without retries.
    #[track_caller]
    fn check(&self, nodes: &[Node]) {
        for node in nodes {
            let name = &node.spec.name;
            assert_eq!(check_replies(&mut node.client_with(QUORUM), &self.checks), Ok(()), "at {name}");
            assert_eq!(node.fetch_status().unwrap()["membership"]["slots_lost"], 0, "at {name}");
        }
    }
}

/// Returns `count` specs that all have each other as seeds, for a service that runs `size` nodes at a time.
fn service(count: usize, size: usize, settings: fn(Spec) -> Spec) -> Vec<Spec> {
    let dir = TempDir::new();
    let majority = (size / 2 + 1).to_string();
    let specs = Vec::from_iter((0..count).map(|number| Spec::keyed(&dir, &format!("n{number}"))));
    let seeded = |spec: &Spec| specs.iter().fold(spec.clone(), |spec, seed| spec.seed(seed.peer()));
    specs.iter().map(|spec| settings(seeded(spec).with("--bootstrap-expect", &majority))).collect()
}

fn shared_folder(spec: Spec) -> Spec {
    spec.with("--snapshots", "saved")
}

fn own_folder(spec: Spec) -> Spec {
    let folder = spec.name.clone();
    spec.with("--snapshots", &folder)
}

#[track_caller]
fn start(specs: &[Spec]) -> Vec<Node> {
    let nodes = Vec::from_iter(specs.iter().map(Spec::start));
    wait_complete(&nodes);
    nodes
}

/// Waits until exactly these nodes are the members, and all are ready.
#[track_caller]
fn wait_complete(nodes: &[Node]) {
    wait_settled(nodes);
    nodes.iter().for_each(|node| wait_readyz(node, PATIENCE));
}

fn send_sigterm(nodes: &[Node]) {
    nodes.iter().for_each(|node| node.signal("TERM"));
}

/// Runs `rumour leave` at all nodes at once, and asserts that none fails or warns.
fn leave_together(nodes: &[Node]) {
    std::thread::scope(|threads| {
        for node in nodes {
            threads.spawn(move || {
                let output = node.run(&["leave"]);
                assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
            });
        }
    });
}

#[track_caller]
fn wait_success(nodes: &mut [Node]) {
    for node in nodes {
        assert_eq!(node.wait_end(PATIENCE).code(), Some(0), "the exit code of {}", node.spec.name);
    }
}
