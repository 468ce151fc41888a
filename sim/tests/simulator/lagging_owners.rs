//! Tests that the clients of a non-owner see one server while the link between the owners lags.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

use futures_util::future::join_all;
use rumour::Tuning;
use rumour::internals::LocalServer;
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::net::LinkFaults;
use rumour_sim::runner::{Settings, run};
use tokio::time::sleep;

use crate::output_of;

const NODES: usize = 5;
/// With several keys, some have a primary other than the owner that executes their forwarded updates.
const KEYS: usize = 6;
const DRAIN: &str = "local all = redis.call('SMEMBERS', KEYS[1]); redis.call('DEL', KEYS[1]); return all";
const STALL: LinkFaults = LinkFaults { latency_ms: 600, ..LinkFaults::NONE };

/// Adds new members to a set until `is_done`, and returns them.
async fn add(server: &LocalServer, key: &str, is_done: &Cell<bool>) -> Vec<String> {
    let mut connection = server.connect();
    let mut added = Vec::new();
    while !is_done.get() {
        let member = format!("{key}:{}", added.len());
        assert_eq!(connection.exchange(format!("SADD {key} {member}\r\n").as_bytes()).await, ":1\r\n");
        added.push(member);
        sleep(Duration::from_millis(50)).await;
    }
    added
}

/// Empties a set at least once and until `is_done`, and returns the removed members.
async fn drain(server: &LocalServer, key: &str, is_done: &Cell<bool>) -> Vec<String> {
    let mut connection = server.connect();
    let mut drained = Vec::new();
    loop {
        let reply = connection.exchange(format!("EVAL \"{DRAIN}\" 1 {key}\r\n").as_bytes()).await;
        let reply = String::from_utf8_lossy(&reply);
        assert!(reply.starts_with('*'), "{reply}");
        drained.extend(reply.lines().filter(|line| line.starts_with(key)).map(str::to_owned));
        if is_done.get() {
            return drained;
        }
        sleep(Duration::from_millis(110)).await;
    }
}

/// Stalls each direction of a link twice.
async fn stall_link(cluster: &Cluster, left: usize, right: usize) {
    for (from, to) in [(left, right), (right, left)].repeat(2) {
        sleep(Duration::from_secs(1)).await;
        // Later datagrams queue behind the delayed ones.
        cluster.slow_down(from, to, Some(STALL));
        sleep(Duration::from_millis(100)).await;
        cluster.slow_down(from, to, None);
        sleep(Duration::from_secs(1)).await;
    }
}

#[test]
fn routed_script_drains_each_forwarded_member_once() {
    check_drains(async |cluster, owners, _| stall_link(cluster, owners[0], owners[1]).await);
}

/// The non-owner learns late that one owner is a candidate, and sends its first scripts to the other.
#[test]
fn first_routed_script_is_not_relayed_past_forwarded_updates() {
    check_drains(async |cluster, owners, non_owner| {
        cluster.slow_down(owners[0], non_owner, Some(STALL));
        cluster.slow_down(owners[1], owners[0], Some(LinkFaults { latency_ms: 60, ..LinkFaults::NONE }));
        sleep(Duration::from_secs(2)).await;
    });
}

/// Adds and drains members while `faults` runs, which is given the owners and the clients' node.
fn check_drains(faults: impl AsyncFnOnce(&Cluster, &[usize], usize) + Send + 'static) {
    let mut settings = Settings::new(1);
    settings.ownership.replicas = NonZeroU16::new(2);
    let (added, drained) = output_of(run(settings, |world| async move {
        let cluster = Cluster::new(world, NODES, Tuning::default(), Writers::Anyone);
        cluster.start_all().await;
        sleep(Duration::from_secs(20)).await;
        let owners_of = |key: &str| {
            Vec::from_iter((0..NODES).filter(|node| cluster.engine(*node).unwrap().holds(key.as_bytes())))
        };
        let owners = owners_of("~set-0");
        assert_eq!(owners.len(), 2);
        let keys = (0..1_000).map(|number| format!("~set-{number}"));
        let keys = Vec::from_iter(keys.filter(|key| owners_of(key) == owners).take(KEYS));
        let non_owner = (0..NODES).find(|node| !owners.contains(node)).unwrap();
        let server = LocalServer::new(cluster.engine(non_owner).unwrap());

        let is_done = Cell::new(false);
        let stalls = async {
            faults(&cluster, &owners, non_owner).await;
            is_done.set(true);
        };
        let adders = join_all(keys.iter().map(|key| add(&server, key, &is_done)));
        let drain_all = || join_all(keys.iter().map(|key| drain(&server, key, &is_done)));
        let ((), added, mut drained) = tokio::join!(stalls, adders, drain_all());
        drained.extend(drain_all().await);
        cluster.end().await;
        (added.concat(), drained.concat())
    }));

    let distinct = BTreeSet::from_iter(&drained);
    let lost = Vec::from_iter(added.iter().filter(|member| !distinct.contains(member)));
    assert!(lost.is_empty(), "lost {lost:?} of {} members", added.len());
    assert_eq!(drained.len(), added.len(), "members were drained twice");
}
