//! A transaction that is longer than a message between nodes, at a primary of the other release.

use super::{start_released, wait_settled};
use crate::client_buffers::queue_values;
use crate::support::{Node, Reply, Spec, TempDir};

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_long_transaction_runs_at_a_primary_of_either_version() {
    let versions: [fn(&Spec) -> Node; 2] = [start_released, Spec::start];
    for (primary, follower) in [(versions[0], versions[1]), (versions[1], versions[0])] {
        let dir = TempDir::new();
        let first = Spec::keyed(&dir, "a");
        let nodes = [primary(&first), follower(&Spec::keyed(&dir, "b").seed(first.peer()))];
        wait_settled(&nodes);
        let mut client = nodes[1].client_with("RUMOUR.ROUTE ALL");
        for values in [20, 2] {
            assert_eq!(queue_values(&mut client, values, 1_000_000), "");
            assert_eq!(client.say("EXEC").items(), vec![Reply::ok(); values]);
        }
    }
}
