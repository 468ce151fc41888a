//! A transaction that is too long for a primary of the previous release.

use super::{start_released, wait_settled};
use crate::client_buffers::queue_values;
use crate::support::{Spec, TempDir, assert_contains};

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_long_transaction_names_the_primary_to_upgrade() {
    let dir = TempDir::new();
    let first = Spec::keyed(&dir, "a");
    let nodes = [start_released(&first), Spec::keyed(&dir, "b").seed(first.peer()).start()];
    wait_settled(&nodes);
    let mut client = nodes[1].client_with("RUMOUR.ROUTE ALL");
    assert_eq!(queue_values(&mut client, 20, 1_000_000), "");
    assert_contains(&client.say("EXEC").error(), &["EXECABORT", "a runs an older release"]);
    assert_eq!(queue_values(&mut client, 2, 1_000_000), "");
    assert_eq!(client.say("EXEC").items().len(), 2);
}
