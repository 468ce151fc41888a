//! Tests the Sentinel port of nodes with the preset: who has the primary's role, and what a minority reports.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use crate::admin::wait_readyz;
use crate::shared::StopGuard;
use crate::slots::{settled_cluster, wait_settled};
use crate::support::{
    Client, Node, PATIENCE, Reply, Spec, TempDir, eventually, free_ports, local, wait_value,
};

const ADDR: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

struct Cluster {
    nodes: Vec<Node>,
    first_sentinel_port: u16,
}

impl Cluster {
    /// Starts three nodes, and waits until all name the first.
    fn start() -> Self {
        let first_sentinel_port = free_ports(3);
        let nodes = settled_cluster(&TempDir::new(), 3, |spec| {
            let port = first_sentinel_port + u16::from(spec.name.as_bytes()[0] - b'a');
            spec.with("--preset", "one-redis").with("--sentinel", &local(port).to_string())
        });
        let cluster = Self { nodes, first_sentinel_port };
        eventually("a is the primary", || cluster.primary() == Some(0));
        cluster
    }

    fn ask(&self, at: u16, words: &str) -> Reply {
        Client::connect(local(self.first_sentinel_port + at)).say(words)
    }

    fn named_by(&self, at: u16) -> Option<usize> {
        let named = self.ask(at, ADDR);
        self.nodes
            .iter()
            .position(|node| named == Reply::bulks(&["127.0.0.1", &node.spec.redis().to_string()]))
    }

    /// Returns the node that all Sentinel ports name, if they agree.
    fn primary(&self) -> Option<usize> {
        let named = self.named_by(0)?;
        (1..3).all(|at| self.named_by(at) == Some(named)).then_some(named)
    }
}

fn passes_balancer_check(node: &Node) -> bool {
    String::from_utf8_lossy(&node.say("INFO replication").bytes()).contains("role:master")
}

/// Pushes 0, 1, 2 and so on to the list with the node's name, and counts the answered pushes.
fn push_until_stopped(node: &Node, answered: &AtomicUsize, stop: &AtomicBool) {
    let mut client = node.client();
    while !stop.load(Relaxed) {
        let reply = client.say(&format!("RPUSH {} {}", node.spec.name, answered.load(Relaxed)));
        if matches!(reply, Reply::Number(_)) {
            answered.fetch_add(1, Relaxed);
        } else {
            assert!(reply.is_error("TRYAGAIN"), "{reply:?}");
        }
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn restarted_first_node_leaves_the_role_alone_and_failover_moves_it() {
    let mut cluster = Cluster::start();
    assert_eq!(cluster.nodes[0].terminate(), Some(0));
    cluster.nodes[1].client().wait_reply("SET k v", &Reply::ok());
    let successor = wait_value("a has a successor", || cluster.named_by(1), |named| *named > Some(0));
    cluster.nodes[0] = cluster.nodes[0].spec.clone().seed(cluster.nodes[1].spec.peer()).start();
    wait_readyz(&cluster.nodes[0], PATIENCE);
    wait_settled(&cluster.nodes);

    let stop = &AtomicBool::new(false);
    let counts: [AtomicUsize; 3] = Default::default();
    let await_pushes = || {
        for count in &counts {
            let target = count.load(Relaxed) + 50;
            eventually("pushes are answered", || count.load(Relaxed) >= target);
        }
    };
    thread::scope(|scope| {
        let _stops_writers = StopGuard(stop);
        for (node, count) in cluster.nodes.iter().zip(&counts) {
            scope.spawn(move || push_until_stopped(node, count, stop));
        }
        await_pushes();
        assert_eq!(wait_value("all name one primary", || cluster.primary(), Option::is_some), successor);

        wait_value(
            "the move begins",
            || cluster.ask(2, "SENTINEL FAILOVER mymaster"),
            |reply| *reply == Reply::ok(),
        );
        wait_value(
            "the role has moved",
            || cluster.primary(),
            |named| named.is_some() && *named != successor,
        );
        await_pushes();
    });

    for (node, count) in cluster.nodes.iter().zip(&counts) {
        let pushed = (0..count.load(Relaxed)).map(|number| Reply::bulk(&number.to_string()));
        assert_eq!(node.say(&format!("LRANGE {} 0 -1", node.spec.name)).items(), Vec::from_iter(pushed));
    }
}

#[test]
fn node_without_a_majority_is_no_master_and_sends_clients_to_another_sentinel() {
    let mut cluster = Cluster::start();
    eventually("all accept writes", || cluster.nodes.iter().all(passes_balancer_check));
    cluster.nodes[1..].iter_mut().for_each(Node::kill);

    // The node closes all connections once, when it finds itself cut off.
    let wait = |port: u16, words: &str, holds: fn(&Reply) -> bool| {
        let ask = || Client::connect(local(port)).try_say_all(&[words]);
        _ = wait_value(words, ask, |replies| replies.as_ref().is_ok_and(|replies| holds(&replies[0])));
    };
    wait(
        cluster.nodes[0].spec.redis(),
        "INFO replication",
        |reply| matches!(reply, Reply::Bulk(text) if String::from_utf8_lossy(text).contains("role:slave")),
    );
    for words in ["SENTINEL CKQUORUM mymaster", ADDR] {
        wait(cluster.first_sentinel_port, words, |reply| reply.is_error("NOQUORUM"));
    }
}

#[test]
fn each_port_accepts_only_its_own_password() {
    let dir = TempDir::new();
    dir.write("redis.password", "data");
    dir.write("sentinel.password", "discovery");
    let addr = local(free_ports(1));
    let node = Spec::keyed(&dir, "a")
        .with("--sentinel", &addr.to_string())
        .with("--redis-password-file", "redis.password")
        .with("--sentinel-password-file", "sentinel.password")
        .serve();
    for (addr, own, other) in [(addr, "discovery", "data"), (node.addr(), "data", "discovery")] {
        let mut client = Client::connect(addr);
        assert!(client.say("ROLE").is_error("NOAUTH"));
        assert!(client.say(&format!("AUTH {other}")).is_error("WRONGPASS"));
        assert_eq!(client.say(&format!("AUTH {own}")), Reply::ok());
    }
    dir.write("sentinel.password", "rotated");
    Client::connect(addr).wait_reply("AUTH rotated", &Reply::ok());
}

#[test]
#[ignore = "needs a failover within 4 s, and thus a quiet machine"]
fn release_only_stand_in_reports_a_master_to_a_host_that_has_listed_replicas() {
    let mut cluster = Cluster::start();
    assert_eq!(cluster.nodes[1].say("SET k v"), Reply::ok());
    cluster.ask(1, "SENTINEL REPLICAS mymaster");
    assert_eq!(cluster.nodes[1].say("ROLE").items()[0], Reply::bulk("slave"));

    cluster.nodes[0].kill();
    eventually("b stands in", || cluster.named_by(1) == Some(1));
    assert_eq!(cluster.nodes[1].say("ROLE").items()[0], Reply::bulk("master"));
}
