//! The lock group starts only after the upgrade, and a reset allows the downgrade.

use super::{start_released, start_released_cluster, stop, wait_settled};
use crate::locks::{command, say, settings};
use crate::support::{PATIENCE, Reply, TempDir, wait_for};

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_lock_group_and_old_nodes_exclude_each_other() {
    let dir = TempDir::new();
    let config = settings(&dir, "lock").display().to_string();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--replicas", "3"));
    for at in 0..nodes.len() {
        stop(&mut nodes[at]);
        nodes[at] = specs[at].clone().with("--config", &config).start();
        wait_settled(&nodes);
        if at == 1 {
            let reply = nodes[0].client().say("SET lock:a me NX");
            assert!(
                matches!(&reply, Reply::Error(text) if text.contains("this node and c disagree")),
                "{reply:?}"
            );
            assert_eq!(nodes[0].client().say("SET plain v"), Reply::ok());
        }
    }
    assert_eq!(say(&nodes[0], "SET lock:a me NX"), Reply::ok());

    stop(&mut nodes[2]);
    nodes[2] = start_released(&specs[2]);
    std::thread::sleep(std::time::Duration::from_secs(5));
    let known = nodes[2].status()["configuration"].clone();
    assert_ne!(known["is_member"], true, "{known}");
    assert_eq!(say(&nodes[0], "GET lock:a"), Reply::bulk("me"));

    wait_for("the group is reset", PATIENCE, || command(&dir, &nodes[0], &["locks", "reset"]));
    wait_settled(&nodes);
    assert_eq!(nodes[2].client().say("GET plain"), Reply::bulk("v"));
}
