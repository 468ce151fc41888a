//! Tests of snapshot locations that are full or not writable.

use super::mock_s3::{MockS3, Response};
use super::{save, stop_together, wait_caught_up, with_own_folder};
use crate::shared::http::request;
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir, assert_contains, finish, one_line, rumour};

const BUCKET: &str = "s3://bucket/saved";

#[track_caller]
fn assert_location_failed(node: &Node, has_failed: bool) {
    assert_eq!(node.status()["snapshots"]["location_error"].is_string(), has_failed);
    let info = String::from_utf8_lossy(&node.say("INFO persistence").bytes()).into_owned();
    assert_eq!(info.contains("rdb_last_bgsave_status:err"), has_failed, "{info}");
    let (_, metrics) = request(node.spec.admin(), "GET /metrics", "Host: localhost").expect("it answers");
    assert_contains(&metrics, &[&format!("\nrumour_snapshot_location_failed {}", u8::from(has_failed))]);
}

#[test]
fn snapshot_succeeds_if_one_of_three_locations_is_full() {
    let s3 = MockS3::start();
    let dir = TempDir::new();
    let spec = |name| Spec::keyed(&dir, name).with("--replicas", "2");
    let first = s3.serve_node(&spec("a").with("--snapshots", BUCKET));
    let [second, third] = ["b", "c"].map(|name| with_own_folder(spec(name)).seed(first.spec.peer()).start());
    let mut nodes = [first, second, third];
    wait_caught_up(&nodes);

    for (file, leader) in [("/manifest", 0), (".part", 1), ("saved/", 0)] {
        s3.heal();
        save(&nodes[leader]);
        assert_location_failed(&nodes[0], false);
        s3.fail("PUT", file, usize::MAX, Response::error(403, "QuotaExceeded"));
        assert_eq!(nodes[leader].say("SAVE"), Reply::ok(), "{file}");
        assert_location_failed(&nodes[0], true);
        assert_location_failed(&nodes[1], false);
    }

    for key in 0..30 {
        assert_eq!(nodes[0].say(&format!("SET {key} kept")), Reply::ok());
    }
    stop_together(&mut nodes);
    let nodes = nodes.map(|node| node.spec.start_as(|command| s3.configure(command)));
    nodes.iter().for_each(|node| node.wait_ready(PATIENCE));
    for key in 0..30 {
        assert_eq!(nodes[1].say(&format!("GET {key}")), Reply::bulk("kept"));
    }
}

#[test]
fn unwritable_location_is_reported_and_prevents_shutdown_save() {
    let s3 = MockS3::start();
    let dir = TempDir::new();
    s3.fail("PUT", "saved/", usize::MAX, Response::error(403, "AccessDenied"));
    let mut node = s3.serve_node(&Spec::keyed(&dir, "a").with("--snapshots", BUCKET));
    node.wait_log("cannot write snapshots");
    assert_location_failed(&node, true);
    let mut check = rumour(dir.path(), &["config", "check", "--name", "a", "--key-file", "cluster.key"]);
    s3.configure(check.args(["--snapshots", BUCKET]));
    assert_contains(&one_line(&finish(check, "config check"), 1), &["not writable"]);

    assert_contains(&node.say("SHUTDOWN SAVE").error(), &["cannot write", "FORCE"]);
    assert_eq!(node.say("SET key lost"), Reply::ok());
    node.client().send(b"SHUTDOWN SAVE FORCE\r\n");
    assert_eq!(node.wait_end(PATIENCE).code(), Some(1));

    s3.heal();
    node = s3.serve_node(&node.spec);
    assert_eq!(node.say("SET key kept"), Reply::ok());
    node.client().send(b"SHUTDOWN SAVE\r\n");
    assert_eq!(node.wait_end(PATIENCE).code(), Some(0));
    assert_eq!(s3.serve_node(&node.spec).say("GET key"), Reply::bulk("kept"));
}
