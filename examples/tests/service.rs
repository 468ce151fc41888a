//! Runs three replicas of the example service, and kills or stops one under load.

#![allow(clippy::unwrap_used, reason = "a test may fail anywhere")]
#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

#[path = "../../node/tests/support/mod.rs"]
mod shared;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Instant;

use shared::process::{Process, send_signal};
use shared::{PATIENCE, eventually, http};

struct Replica {
    process: Mutex<Process>,
    port: u16,
    peer: String,
    is_stopped: AtomicBool,
}

struct Response {
    head: String,
    body: String,
}

impl Replica {
    fn start(name: &str, key: &Path, seed: Option<&Self>) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_service"));
        command.env("RUMOUR_NAME", name).env("RUMOUR_KEY_FILE", key).env("RUMOUR_LISTEN", "127.0.0.1:0");
        command.env("SHOP_LISTEN", "127.0.0.1:0").envs(seed.map(|seed| ("RUMOUR_SEEDS", &seed.peer)));
        let mut process = Process::spawn(command.stdout(Stdio::piped()));
        let line = BufReader::new(process.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let (port, peer) = line
            .strip_prefix("serving http://127.0.0.1:")
            .unwrap()
            .split_once(" with the peer address ")
            .unwrap();
        Self {
            process: process.into(),
            port: port.parse().unwrap(),
            peer: peer.into(),
            is_stopped: false.into(),
        }
    }

    /// Returns the response if its status is 200.
    fn ask(&self, request: &str, cookie: &str) -> Option<Response> {
        let (head, body) =
            http::exchange(self.port, request, &format!("host: shop\r\ncookie: {cookie}")).ok()?;
        head.starts_with("HTTP/1.1 200").then_some(Response { head, body })
    }

    fn has_cached(&self, path: &str) -> bool {
        self.ask(&format!("GET {path}"), "").unwrap().head.contains("rumour; hit")
    }

    fn kill(&self) {
        self.is_stopped.store(true, SeqCst);
        self.process.lock().unwrap().kill();
    }

    fn terminate(&self) {
        self.is_stopped.store(true, SeqCst);
        let mut process = self.process.lock().unwrap();
        send_signal(process.id(), "TERM");
        let status = process.wait_end(PATIENCE);
        assert!(status.success(), "{status}");
    }

    /// Returns the number of members that this replica lists, in any state.
    fn members(&self) -> f64 {
        let metrics = self.ask("GET /metrics", "").unwrap().body;
        let counts = metrics.lines().filter(|line| line.starts_with("rumour_members{"));
        counts.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }
}

/// Uses the replicas in turn, until it has placed ten orders after one of them was stopped.
fn shop(replicas: &[Replica], orders: &Mutex<BTreeSet<u64>>) {
    let (began, mut cookie, mut items, mut late_orders) = (Instant::now(), String::new(), 0, 0);
    for (turn, replica) in
        replicas.iter().cycle().enumerate().filter(|(_, replica)| !replica.is_stopped.load(SeqCst))
    {
        assert!(began.elapsed() < 2 * PATIENCE, "orders have stopped");
        let page = replica.ask(&format!("GET /products/{turn}"), &cookie);
        let is_right = page.is_some_and(|page| page.body.starts_with(&format!("Product {turn}\n")));
        assert!(is_right || replica.is_stopped.load(SeqCst), "a living replica did not serve a page");
        if let Some(cart) = replica.ask("POST /cart", &cookie) {
            let count = cart.body.parse().unwrap();
            assert!(count > items, "the cart went from {items} to {count} items");
            items = count;
            cookie = cart.head.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap().to_owned();
        }
        let is_late = replicas[0].is_stopped.load(SeqCst);
        if let Some(order) = replica.ask("POST /orders", &cookie) {
            let is_new = orders.lock().unwrap().insert(order.body.parse().unwrap());
            assert!(is_new, "two orders have the number {}", order.body);
            late_orders += usize::from(is_late);
        }
        if late_orders >= 10 {
            return assert!(items >= 10, "the cart has {items} items");
        }
    }
}

#[test]
fn pages_sessions_and_the_lock_survive_the_loss_of_a_replica() {
    shop_while_a_replica_stops(Replica::kill);
}

#[test]
fn replica_leaves_the_cluster_on_sigterm() {
    let [_, others @ ..] = shop_while_a_replica_stops(Replica::terminate);
    eventually("the others no longer list it", || others.iter().all(|replica| replica.members() == 2.0));
}

fn shop_while_a_replica_stops(stop: fn(&Replica)) -> [Replica; 3] {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("cluster.key");
    std::fs::write(&key, rumour::ClusterKey::generate().unwrap().to_string()).unwrap();
    let first = Replica::start("a", &key, None);
    let [second, third] = ["b", "c"].map(|name| Replica::start(name, &key, Some(&first)));
    let replicas = [first, second, third];
    eventually("all are ready", || {
        replicas.iter().all(|replica| replica.ask("GET /readyz?caught-up", "").is_some())
    });
    eventually("all vote", || {
        replicas[0].ask("POST /orders", "").is_some()
            && replicas
                .iter()
                .all(|replica| replica.ask("GET /metrics", "").unwrap().body.contains("lock_voters 3"))
    });

    let orders = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| shop(&replicas, &orders));
        }
        eventually("orders are placed", || orders.lock().unwrap().len() >= 30);
        stop(&replicas[0]);
    });

    eventually("a page is shared", || replicas[1..].iter().all(|replica| replica.has_cached("/products/1")));
    replicas[1].ask("POST /sale", "").unwrap();
    eventually("the page is purged on the other replica", || !replicas[2].has_cached("/products/1"));
    replicas
}
