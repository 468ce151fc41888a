//! Tests that settings work as people type them.

use crate::support::{Reply, Spec, TempDir, assert_contains, keygen, rumour, wait_all_list};

#[test]
fn every_seed_of_a_list_with_spaces_is_used() {
    let dir = TempDir::new();
    let first = Spec::keyed(&dir, "a").serve();
    let spec = Spec::keyed(&dir, "b");
    // Only the second seed is another node.
    let seeds = format!("127.0.0.1:{}, 127.0.0.1:{},\n", spec.peer(), first.spec.peer());
    let second = spec.serve_as(|command| {
        command.env("RUMOUR_SEEDS", &seeds);
    });
    wait_all_list(&[first, second], &["a healthy", "b healthy"]);
}

#[test]
fn bare_ports_work() {
    let dir = TempDir::new();
    let first = Spec::keyed(&dir, "a").serve();
    let mut spec = Spec::keyed(&dir, "b").seed(first.spec.peer());
    for (flag, port) in [
        ("--listen", spec.peer()),
        ("--redis", spec.redis()),
        ("--admin", spec.admin()),
        ("--seed", first.spec.peer()),
    ] {
        spec = spec.replacing(flag, &port.to_string());
    }
    let second = spec.serve();
    assert_eq!(second.say("SET k v"), Reply::ok());
    assert_eq!(second.status()["doors"]["redis"]["addr"], format!("127.0.0.1:{}", spec.redis()));
    wait_all_list(&[first, second], &["a healthy", "b healthy"]);
}

#[test]
fn max_memory_of_zero_is_no_limit() {
    let node =
        Spec::keyed(&TempDir::new(), "a").with("--max-memory", "0").with("--near-memory", "32").serve();
    assert_eq!(node.say("SET k v"), Reply::ok());
    assert_eq!(node.say("GET k"), Reply::bulk("v"));
    // A warning about the memory limit would precede this one.
    node.wait_log("near_memory is only 32 bytes");
    assert_eq!(node.log().matches("a unit may be missing").count(), 1, "{}", node.log());
}

#[test]
fn check_names_the_cause_of_a_wrong_guess() {
    let dir = TempDir::new();
    keygen(&dir, "cluster.key");
    for (flags, cause) in [
        ("--peers a:7400", "a node takes --seed (see `rumour config check --help`)"),
        ("--max-memory lots", "(see `rumour config check --help`)"),
        ("--redis 7000 --admin 7000", "because --redis has that address"),
        ("--rebalance-after 5M", "write m for minutes, or months"),
        ("--log verbose", "logs nothing"),
        ("--seed 127.0.0.1:0", "expected a seed"),
        ("--max-memory 1gb --disk tier --max-disk 0", "16 MB or more"),
    ] {
        let mut check = rumour(dir.path(), &["config", "check", "--name", "a", "--key-file", "cluster.key"]);
        let output = check.args(flags.split(' ')).output().unwrap();
        assert!(!output.status.success(), "{flags}");
        assert_contains(&String::from_utf8_lossy(&output.stderr), &[cause]);
    }
}
