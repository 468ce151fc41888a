//! A node crashes in the middle of an upgrade.

use std::time::Duration;

use super::{assert_acknowledged, start_released, start_released_cluster, wait_settled, while_writing};
use crate::support::{PATIENCE, Spec, TempDir};

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_crash_during_an_upgrade_loses_no_acknowledged_write() {
    let dir = TempDir::new();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--replicas", "3"));
    // The last node crashes while it runs the old version, and the first node while it runs the new one.
    let new: fn(&Spec) -> _ = Spec::start;
    let old: fn(&Spec) -> _ = start_released;
    let steps = [(0, "TERM", new), (2, "KILL", old), (1, "TERM", new), (0, "KILL", new), (2, "TERM", new)];
    let acknowledged = while_writing(2, &specs, |move_away| {
        for (at, signal, start) in steps {
            move_away(at);
            nodes[at].signal(signal);
            nodes[at].wait_end(3 * PATIENCE);
            std::thread::sleep(Duration::from_secs(1));
            nodes[at] = start(&specs[at]);
            wait_settled(&nodes);
        }
    });
    assert_acknowledged(&nodes, &acknowledged);
}
