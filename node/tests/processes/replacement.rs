//! Tests that an orchestrator can trust `/readyz`, and that a running cluster can switch to a preset.

use std::time::Duration;

use crate::admin::{get, wait_readyz};
use crate::operating::output;
use crate::slots::{settled_cluster, wait_settled};
use crate::support::{
    Node, PATIENCE, Reply, Spec, TempDir, is_caught_up, local, wait_for, wait_value, write_keys,
};

const KEYS: u32 = 30;
/// A replacement waits for the removal of a dead member, which takes about 45 s.
const STEP_LIMIT: Duration = Duration::from_secs(150);

/// The preset's Sentinel port would lie among the ports that the system assigns to clients.
fn one_redis(spec: Spec) -> Spec {
    spec.with("--preset", "one-redis").with("--sentinel", "off")
}

#[track_caller]
fn check_quorum_reads(node: &Node) {
    let mut client = node.client_with("RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM");
    for number in 0..KEYS {
        let value = client.say(&format!("GET key:{number}"));
        assert_eq!(value, Reply::bulk(&format!("value:{number}:x")), "at {}", node.spec.name);
    }
}

fn replace_three_nodes(settings: fn(Spec) -> Spec) {
    let dir = TempDir::new();
    let mut nodes = settled_cluster(&dir, 3, settings);
    nodes.iter().for_each(|node| wait_readyz(node, PATIENCE));
    let mut writer = nodes[0].client_with("RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM");
    for number in 0..KEYS {
        assert_eq!(writer.say(&format!("SET key:{number} value:{number}:x")), Reply::ok());
    }
    for name in ["d", "e", "f"] {
        let spec = nodes.iter().fold(Spec::keyed(&dir, name), |spec, seed| spec.seed(seed.spec.peer()));
        let successor = settings(spec).start();
        wait_for(&format!("{name} is ready"), STEP_LIMIT, || {
            nodes.iter().for_each(check_quorum_reads);
            get(&successor, "/readyz").and_then(|(code, why)| if code == 200 { Ok(()) } else { Err(why) })
        });
        nodes.remove(0).kill();
        nodes.push(successor);
    }
    wait_for("only the new nodes are members", STEP_LIMIT, || {
        nodes.iter().for_each(check_quorum_reads);
        let status = nodes[0].fetch_status()?;
        if is_caught_up(&status, 3) { Ok(()) } else { Err(status["configuration"].to_string()) }
    });
    nodes.iter().for_each(check_quorum_reads);
    assert!(nodes.iter().all(|node| node.status()["membership"]["slots_lost"] == 0));
}

#[test]
#[ignore = "takes two and a half minutes"]
fn release_only_three_nodes_are_replaced_under_new_names() {
    replace_three_nodes(|spec| spec);
}

#[test]
#[ignore = "takes two and a half minutes"]
fn release_only_three_nodes_with_the_preset_are_replaced_under_new_names() {
    replace_three_nodes(one_redis);
}

#[test]
fn blocked_rollout_names_forget_and_only_balancers_lose_the_survivor() {
    let dir = TempDir::new();
    let mut nodes = settled_cluster(&dir, 2, |spec| spec.with("--rebalance-after", "2s"));
    assert_eq!(get(&nodes[0], "/readyz?majority"), Ok((200, "ok\n".to_owned())));
    nodes.remove(1).kill();
    let newcomer = Spec::keyed(&dir, "c").seed(nodes[0].spec.peer()).start();
    let says = |node: &Node, path: &str, part: &str| {
        _ = wait_value(
            part,
            || get(node, path),
            |answer| matches!(answer, Ok((503, why)) if why.contains(part)),
        );
    };
    says(&newcomer, "/readyz", "rumour forget");
    says(&nodes[0], "/readyz?majority", "majority");
    assert_eq!(get(&nodes[0], "/readyz").unwrap().0, 200);
    wait_value("b is forgotten", || nodes[0].run(&["forget", "b"]), |output| output.status.success());
    wait_readyz(&newcomer, PATIENCE);
    assert_eq!(get(&newcomer, "/readyz?majority").unwrap().0, 200);
}

#[test]
fn running_cluster_adopts_the_preset_in_a_rolling_restart() {
    let dir = TempDir::new();
    let mut nodes = settled_cluster(&dir, 3, |spec| spec);
    write_keys(nodes[0].addr(), 0..KEYS, "x");
    for at in 0..3 {
        if at == 2 {
            nodes[0].wait_status(PATIENCE, |status| {
                status["warnings"].to_string().contains("--replicas all on c.")
            });
            assert_eq!(nodes[0].status()["configuration"]["replicas"], "3");
        }
        assert_eq!(nodes[at].terminate(), Some(0));
        nodes[at] = one_redis(nodes[at].spec.clone().seed(nodes[(at + 1) % 3].spec.peer())).start();
        wait_readyz(&nodes[at], PATIENCE);
    }
    let status = nodes[0].wait_status(PATIENCE, |status| status["configuration"]["replicas"] == "all");
    assert!(!status["warnings"].to_string().contains("--replicas"), "{}", status["warnings"]);
    wait_settled(&nodes);
    nodes.iter().for_each(check_quorum_reads);
    let top = || output(&dir, &format!("top --admin {}", local(nodes[1].spec.admin())));
    let expected = "routing: all, a is the primary of all keys; in a partition only a majority continues";
    wait_value("top names the primary and its mode", top, |text| text.contains(expected));
}
