//! A cluster with the preset, whose primary moves between the releases.

use std::time::Duration;

use super::{replace_under_load, start_released, start_released_nodes, wait_settled};
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, free_ports, local, wait_for};

/// The preset's own Sentinel port would lie among the ports that the system assigns to clients.
fn one_redis(spec: Spec) -> Spec {
    spec.with("--preset", "one-redis").with("--sentinel", &local(free_ports(1)).to_string())
}

/// Returns the index of the primary.
fn wait_primary(nodes: &[Node]) -> usize {
    wait_for("one node is the primary", PATIENCE, || {
        let leads = |at: &usize| nodes[*at].status()["routing"]["slots"].as_u64() > Some(0);
        match Vec::from_iter((0..nodes.len()).filter(leads))[..] {
            [primary] => Ok(primary),
            ref leaders => Err(format!("{leaders:?}")),
        }
    })
}

/// Increments the counter, and records its value unless the command was refused.
fn increment(values: &mut Vec<i64>, port: u16) {
    match Client::connect(local(port)).say("INCR count") {
        Reply::Number(value) => values.push(value),
        reply => assert!(reply.is_error("TRYAGAIN"), "{reply:?}"),
    }
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_preset_counts_exactly_through_an_upgrade_and_a_downgrade() {
    let dir = TempDir::new();
    let (specs, mut nodes) = start_released_nodes(&dir, 3, one_redis);
    let mut values: [Vec<i64>; 3] = Default::default();
    replace_under_load(
        (&specs, &mut nodes),
        &[Spec::start, start_released],
        (&mut values, increment),
        |nodes| {
            for node in nodes {
                node.client().wait_reply("SET served 1", &Reply::ok());
            }
            std::thread::sleep(Duration::from_secs(1));
        },
    );

    let mut values = values.concat();
    values.sort_unstable();
    assert!(values.len() > 50, "{values:?}");
    assert_eq!(values, Vec::from_iter((1..).take(values.len())));
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_preset_fails_over_between_the_releases() {
    let dir = TempDir::new();
    let (specs, mut nodes) = start_released_nodes(&dir, 3, one_redis);
    // The primary crashes each time. The second returns with the previous release, so that the role also moves back.
    let new: fn(&Spec) -> _ = Spec::start;
    for (count, start) in (1..).zip([new, start_released, new, new, new, new]) {
        let crashed = wait_primary(&nodes);
        let survivor = (crashed + 1) % nodes.len();
        nodes[survivor].client().wait_reply("INCR count", &Reply::Number(count));
        for node in &nodes {
            node.client().wait_reply("RUMOUR.SET page text TAGS 1 layout", &Reply::ok());
        }
        nodes[crashed].kill();
        nodes[survivor].client().wait_reply("GET count", &Reply::bulk(&count.to_string()));
        nodes[crashed] = start(&specs[crashed]);
        wait_settled(&nodes);
    }
}
