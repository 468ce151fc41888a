//! Locks stay held and a queue stays in use through an upgrade and a downgrade.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use tokio::time::Instant;

use super::{replace_under_load, start_released, start_released_cluster, words};
use crate::locks::{say, settings};
use crate::support::{Client, Node, Reply, Spec, TempDir, local};

/// How long each mix of versions runs under load.
const MIX_DURATION: Duration = Duration::from_secs(3);

/// The client of one node, which both produces and consumes jobs.
#[derive(Default)]
struct Worker {
    rounds: u32,
    pushed: Vec<String>,
    popped: Vec<String>,
    /// Pops that failed, each of which may have removed a job.
    failed_pops: usize,
}

impl Worker {
    /// Pushes more jobs than it pops, so that the queue is never empty.
    fn round(&mut self, port: u16) {
        let mut client = Client::connect(local(port));
        self.rounds += 1;
        for part in 0..3 {
            let job = format!("{port}:{}:{part}", self.rounds);
            if let Reply::Number(_) = client.say(&format!("RPUSH queue {job}")) {
                self.pushed.push(job);
            }
        }
        for pop in ["LPOP queue", "BLPOP queue 1"] {
            match client.say(pop) {
                Reply::Error(_) => self.failed_pops += 1,
                reply => self.popped.extend(words(reply).pop()),
            }
        }
    }
}

/// Takes a free lock, and returns its fencing token.
fn acquire(node: &Node, key: &str) -> i64 {
    assert_eq!(say(node, &format!("SET {key} me NX PX 3600000")), Reply::ok(), "{}", node.spec.name);
    match say(node, &format!("RUMOUR.FENCE {key} me")) {
        Reply::Number(token) => token,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_locks_and_a_queue_survive_an_upgrade_and_a_downgrade() {
    let dir = TempDir::new();
    let config = settings(&dir, "lock").display().to_string();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--config", &config));
    let held = acquire(&nodes[0], "lock:held");
    let (latest, taken) = (AtomicI64::new(held), Instant::now());
    let observe = |nodes: &[Node]| {
        for node in nodes {
            let name = &node.spec.name;
            assert_eq!(say(node, "RUMOUR.FENCE lock:held me"), Reply::Number(held), "{name}");
            assert_eq!(say(node, "SET lock:held other NX"), Reply::Nil, "{name}");
            // The reported time falls 3 % slower than the clock.
            let most_ms = 3_602_000 - taken.elapsed().mul_f64(0.9).as_millis() as i64;
            let left = say(node, "PTTL lock:held");
            assert!(matches!(left, Reply::Number(left_ms) if left_ms <= most_ms), "{name}: {left:?}");
            let token = acquire(node, "lock:passed");
            assert!(token > latest.swap(token, SeqCst), "{name}");
            assert_eq!(say(node, "DEL lock:passed"), Reply::Number(1), "{name}");
        }
        std::thread::sleep(MIX_DURATION);
    };
    let mut workers = <[Worker; 3]>::default();
    let versions = [Spec::start, start_released];
    replace_under_load((&specs, &mut nodes), &versions, (&mut workers, Worker::round), observe);

    let mut delivered = BTreeSet::new();
    let rest = words(nodes[0].say("LPOP queue 1000000"));
    for job in workers.iter().flat_map(|worker| &worker.popped).chain(&rest) {
        assert!(delivered.insert(job), "{job} was delivered twice");
    }
    let pushed = workers.iter().flat_map(|worker| &worker.pushed);
    let lost = Vec::from_iter(pushed.filter(|job| !delivered.contains(job)));
    assert!(lost.len() <= workers.iter().map(|worker| worker.failed_pops).sum(), "{lost:?} were lost");
    for Worker { popped, failed_pops, .. } in &workers {
        assert!(popped.len() > 100.max(20 * failed_pops), "{} pops and {failed_pops} failures", popped.len());
    }
}
