//! Tests `rumour inspect` and `rumour verify`.

use std::time::Duration;

use rumour::admin::{AdminDoor, AdminTokens};
use rumour::internals::SetOptions;
use rumour::{Node, Tuning};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use super::output;
use crate::shared::embedded;
use crate::support::{
    PATIENCE, Spec, TempDir, assert_contains, eventually, local, one_line, run_line, wait_for,
};

#[test]
fn inspect_shows_the_metadata_of_any_key_but_no_value() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let mut client = node.client();
    client.say_all(&["SET a&b=+% secret EX 1000", "SELECT 3"]);
    client.call(&[b"HSET", b"\0\x1b\xff", b"field", b"secret"]);
    let admin = format!("--admin {}", node.spec.admin());

    let text = output(&dir, &format!("inspect a&b=+% {admin}"));
    assert_contains(&text, &["\"a&b=+%\" is in slot", "string  6 B", " a:", "The owners agree."]);
    assert!(!text.contains("secret") && !text.contains("never"), "{text}");
    let text = output(&dir, &format!(r"inspect \x00\x1b\xff --escaped -n 3 {admin}"));
    assert_contains(&text, &[r#""\x00\x1b\xff" of database 3"#, "hash", " a:"]);
    assert_contains(&output(&dir, &format!("inspect other {admin}")), &["absent"]);
    assert_contains(
        &one_line(&run_line(&dir, &format!("inspect k -n 99 {admin}")), 1),
        &["no such database"],
    );
    assert_eq!(node.ask("verify").unwrap()["agreement"], "agree");
}

#[test]
fn read_only_token_sees_a_difference_but_not_its_key() {
    with_planted_difference(100, "reading", |dir, admin, report| {
        assert_contains(report, &["(left out)"]);
        assert!(!report.contains("key-77"), "{report}");
        assert_contains(&one_line(&run_line(dir, &format!("inspect key-77 {admin}")), 1), &["read-only"]);
    });
}

#[test]
#[ignore = "writes a million keys"]
fn release_only_verify_finds_one_difference_in_a_million_keys() {
    with_planted_difference(1_000_000, "changing", |dir, admin, report| {
        assert_contains(report, &[" 1 with different digests", "\"key-77\" in slot"]);
        let json = output(dir, &format!("inspect key-77 --json {admin}"));
        let inspection: Value = serde_json::from_str(&json).unwrap();
        assert_eq!(inspection["agreement"], "differ");
        assert_eq!(inspection["copies"]["n0"]["entry"]["writer"], "n0");
        assert_eq!(inspection["copies"]["n2"]["entry"]["writer"], "n2");
    });
}

/// Starts three nodes without periodic sync, and changes `key-77` at `n2` only. Calls `check` with the flags that
/// reach `n0` with `token`, and the output of `rumour verify`.
fn with_planted_difference(keys: usize, token: &str, check: impl FnOnce(&TempDir, &str, &str)) {
    let dir = TempDir::new();
    dir.write("token", token);
    let runtime = Runtime::new().unwrap();
    let _context = runtime.enter();
    let tuning = Tuning { sync_interval: Duration::from_secs(3_600), ..Tuning::default() };
    let nodes = runtime.block_on(embedded::cluster(3, || Node::builder().tuning(tuning.clone())));

    let tokens = AdminTokens::default();
    tokens.set(&["changing"], &["reading"]);
    let door = runtime.block_on(AdminDoor::bind(local(0))).unwrap().asking_for(tokens);
    let admin = format!("--admin {} --token-file token", door.local_addr());
    runtime.spawn(door.run(nodes[0].engine(), CancellationToken::new()));

    let engine = nodes[0].engine();
    for key in 1..=keys {
        engine.set(format!("key-{key}").as_bytes(), "value".into(), SetOptions::default()).unwrap();
        // An overflowing log would start a sync session.
        if key % 20_000 == 0 || key == keys {
            eventually("all have the keys", || nodes.iter().all(|node| node.digest() == nodes[0].digest()));
        }
    }
    assert_contains(&output(&dir, &format!("verify {admin}")), &["The owners agree."]);

    // The last sessions of the joins may still repair the first attempt.
    let failed = wait_for("verify fails", PATIENCE, || {
        nodes[2].engine().plant_difference(b"key-77", "planted".into());
        let verified = run_line(&dir, &format!("verify {admin}"));
        if verified.status.code() == Some(1) { Ok(verified) } else { Err(format!("{verified:?}")) }
    });
    let report = String::from_utf8(failed.stdout).unwrap();
    assert_contains(&report, &["The owners differ."]);
    check(&dir, &admin, &report);
}
