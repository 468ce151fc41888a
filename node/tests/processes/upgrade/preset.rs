//! A cluster with the preset, whose releases choose their primary by different rules.

use std::time::Duration;

use super::{replace_under_load, start_released, start_released_nodes, wait_settled};
use crate::support::{Client, Reply, Spec, TempDir, free_ports, local};

/// The preset's own Sentinel port would lie among the ports that the system assigns to clients.
fn one_redis(spec: Spec) -> Spec {
    spec.with("--preset", "one-redis").with("--sentinel", &local(free_ports(1)).to_string())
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
    // Each crashed node returns upgraded. The first by name is the primary until the last old node has gone.
    for (count, crashed) in (1..).zip([0, 0, 1, 0, 2, 0]) {
        let survivor = (crashed + 1) % nodes.len();
        nodes[survivor].client().wait_reply("INCR count", &Reply::Number(count));
        // A primary of the previous release cannot execute this command for another node.
        for node in &nodes {
            node.client().wait_reply("RUMOUR.SET page text TAGS 1 layout", &Reply::ok());
        }
        nodes[crashed].kill();
        nodes[survivor].client().wait_reply("GET count", &Reply::bulk(&count.to_string()));
        nodes[crashed] = specs[crashed].start();
        wait_settled(&nodes);
    }
}
