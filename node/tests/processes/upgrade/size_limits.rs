//! Size limits above the defaults, beside a node of the previous release.

use super::{start_released, stop, wait_settled};
use crate::support::{Reply, Spec, TempDir, assert_contains, eventually};

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_higher_limit_applies_after_the_upgrade() {
    let dir = TempDir::new();
    let first = Spec::keyed(&dir, "a");
    let second = Spec::keyed(&dir, "b").with("--max-value-size", "64mib").seed(first.peer());
    let mut nodes = [start_released(&first), second.start()];
    wait_settled(&nodes);
    let value = vec![7; 9 << 20];
    let mut client = nodes[1].client();
    assert_contains(&client.call(&[b"HSET", b"h", b"f", &value]).error(), &["0.5.0: upgrade a"]);

    stop(&mut nodes[0]);
    nodes[0] = first.seed(second.peer()).start();
    wait_settled(&nodes);
    eventually("the limit applies", || nodes[1].client().call(&[b"SET", b"k", &value]) == Reply::ok());
}
