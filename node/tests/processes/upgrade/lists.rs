//! A node of the previous release prevents writes to lists, but keeps existing lists intact.

use super::{start_released, stop, wait_settled};
use crate::lists::{push_jobs, wait_jobs};
use crate::support::{PATIENCE, Reply, Spec, TempDir, keygen};

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_old_node_carries_lists_and_prevents_writes_to_them() {
    let dir = TempDir::new();
    let key = keygen(&dir, "cluster.key");
    let first = Spec::new(&dir, "a", &key).serve();
    push_jobs(&first, "queue", 0..3_000);
    let old = start_released(&Spec::new(&dir, "b", &key).seed(first.spec.peer()));
    let mut nodes = vec![first, old];
    wait_settled(&nodes);
    for write in ["LPUSH other a", "LPOP queue", "RENAME queue other"] {
        let reply = nodes[0].client().say(write);
        assert!(
            matches!(&reply, Reply::Error(text) if text.contains("b runs an older release")),
            "{reply:?}"
        );
    }
    wait_jobs(&nodes[0], "queue", 0..3_000);

    // The old node holds the only copy, and hands it to a new node.
    stop(&mut nodes.remove(0));
    nodes.push(Spec::new(&dir, "c", &key).seed(nodes[0].spec.peer()).serve());
    wait_settled(&nodes);
    stop(&mut nodes[0]);
    nodes[1].wait_ready(PATIENCE);
    push_jobs(&nodes[1], "queue", 3_000..3_001);
    wait_jobs(&nodes[1], "queue", 0..3_001);
}
