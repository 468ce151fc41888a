//! Loading or restoring a snapshot does not undo later changes in a source.

use super::bucket::with_source;
use super::mock_s3::{MockS3, Response};
use super::{admin, await_object, folders, save, snapshot};
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir};

/// Starts a node with a write and a delete queued for the source.
fn with_queued_writes(s3: &MockS3, dir: &TempDir) -> Node {
    let node = with_source(s3, dir, "write = 'behind'\ndelay = '1h'");
    assert_eq!(node.say("SET user:1 old"), Reply::ok());
    assert!(matches!(node.say("DEL user:2"), Reply::Number(_)));
    node
}

/// Writes both objects without stamps, as another application would.
fn change_source(s3: &MockS3) {
    ["users/1", "users/2"].into_iter().for_each(|key| s3.insert(key, Response::object("new")));
}

#[track_caller]
fn assert_source_unchanged(s3: &MockS3) {
    assert_eq!(["users/1", "users/2"].map(|key| s3.text(key).unwrap_or_default()), ["new", "new"]);
}

#[test]
fn a_restore_leaves_a_write_through_source_alone() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let node = with_source(&s3, &dir, "write = 'through'");
    assert_eq!(node.say("MSET user:1 old user:2 old"), Reply::ok());
    node.say("DEL user:2");
    save(&node);
    change_source(&s3);
    node.say("FLUSHALL");
    assert_eq!(snapshot(&dir, &format!("restore --overwrite {}", admin(&node)))["written"], 0);
    assert_eq!(node.say("GET user:1"), Reply::bulk("new"));
    assert_source_unchanged(&s3);
}

#[test]
fn a_restore_repeats_queued_writes_of_its_own_cluster_only_on_request() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let mut node = with_queued_writes(&s3, &dir);
    save(&node);
    node.kill();
    let settings = std::fs::read_to_string(dir.path().join("rumour.toml")).unwrap();
    dir.write("rumour.toml", &settings.replace("1h", "0s"));
    let node = s3.serve_node(&node.spec);
    await_object(&s3, "users/1", "old");
    node.wait_status(PATIENCE, |status| status["sources"]["users"]["queued"] == 0);
    change_source(&s3);
    let restored = snapshot(&dir, &format!("restore --overwrite {}", admin(&node)));
    assert_source_unchanged(&s3);
    assert_eq!(restored["withheld_writes"], 2);
    assert_eq!(snapshot(&dir, &format!("restore --replay-writes {}", admin(&node)))["written"], 2);
    assert_eq!(s3.text("users/1").as_deref(), Some("old"));
}

#[test]
fn a_cold_start_does_not_repeat_writes_that_were_flushed_at_stop() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let mut node = with_queued_writes(&s3, &dir);
    node.shut_down();
    assert_eq!(s3.text("users/1").as_deref(), Some("old"));
    change_source(&s3);
    s3.serve_node(&node.spec).shut_down();
    assert_source_unchanged(&s3);
}

#[test]
fn a_cold_start_from_an_older_snapshot_drops_its_queued_writes() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let mut node = with_queued_writes(&s3, &dir);
    save(&node);
    node.shut_down();
    change_source(&s3);
    // Without the marker, a node with another name waits until an operator chooses a snapshot.
    std::fs::remove_file(folders(&dir)[1].join("final")).unwrap();
    let spec = Spec::new(&dir, "b", &dir.path().join("cluster.key")).with("--snapshots", "saved");
    let mut node = spec.start_as(|command| s3.configure(command));
    node.wait_status(PATIENCE, |status| status["snapshots"]["waiting"].to_string().contains("start a,"));
    assert_eq!(snapshot(&dir, &format!("restore 1 {}", admin(&node)))["founded"], true);
    node.wait_ready(PATIENCE);
    assert_eq!(node.say("GET user:1"), Reply::bulk("new"), "the dropped write is not cached either");
    node.shut_down();
    assert_source_unchanged(&s3);
}
