//! Jobs are added and deleted on nodes that never evict. Their tombstones must not fill the memory.

use super::{Step, check, figure};
use crate::slots::settled_cluster;
use crate::support::{Node, Reply, TempDir};

const LIVE_PERCENT: u64 = 46;
const PIPELINE: usize = 100;
/// The tombstones of this many jobs would take all the memory that the live jobs leave.
const JOBS: usize = 40_000;

fn add(job: usize) -> Step {
    (format!("HSET job:{job} payload {job:0200}"), Reply::Number(1))
}

fn delete(job: usize) -> Step {
    (format!("DEL job:{job}"), Reply::Number(1))
}

fn churn(count: usize) {
    let nodes = settled_cluster(&TempDir::new(), count, |spec| {
        spec.with("--max-memory", "6mb").with("--eviction", "noeviction")
    });
    let mut clients = Vec::from_iter(nodes.iter().map(Node::client));
    // A job is deleted through the node that added it, which is certain to have it.
    let mut send = |first: usize, step: fn(usize) -> Step| {
        check(&mut clients[first / PIPELINE % count], (first..first + PIPELINE).map(step));
    };
    let (live_bytes, mut live) = (figure(&nodes[0], "/memory/max_bytes") * LIVE_PERCENT / 100, 0);
    while nodes.iter().all(|node| figure(node, "/memory/used_bytes") < live_bytes) {
        send(live, add);
        live += PIPELINE;
    }
    for oldest in (0..JOBS).step_by(PIPELINE) {
        send(oldest + live, add);
        send(oldest, delete);
    }
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_deleted_jobs_do_not_fill_one_node() {
    churn(1);
}

#[test]
#[ignore = "takes half a minute"]
fn release_only_deleted_jobs_do_not_fill_a_cluster() {
    churn(3);
}
