//! Tests how commands locate a node, and that their reports about it agree.

use std::net::UdpSocket;
use std::process::Output;

use serde_json::Value;

use super::{output, wait_overview};
use crate::authority::Authority;
use crate::shared::http::request;
use crate::slots::settled_cluster;
use crate::support::{
    Node, PATIENCE, Spec, TempDir, eventually, finish, free_ports, local, one_line, rumour, wait_for,
};

fn run_with(dir: &TempDir, words: &str, variables: &[(&str, &str)]) -> Output {
    let mut command = rumour(dir.path(), &words.split(' ').collect::<Vec<_>>());
    command.envs(variables.iter().copied());
    finish(command, words)
}

#[track_caller]
fn assert_succeeds(dir: &TempDir, words: &str, variables: &[(&str, &str)]) {
    let output = run_with(dir, words, variables);
    assert!(output.status.success(), "{words} with {variables:?}: {output:?}");
}

#[test]
fn every_command_accepts_every_form_of_address() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let port = node.spec.admin();
    for command in ["status", "top", "health", "members", "slots", "events", "conflicts", "config-history"] {
        output(&dir, &format!("{command} --admin 127.0.0.1:{port}"));
    }
    for start in ["", ":", "localhost:", "0.0.0.0:", "[::ffff:127.0.0.1]:", "HTTP://localhost:"] {
        output(&dir, &format!("health --admin {start}{port}"));
    }
    for start in ["", "localhost:", "redis://127.0.0.1:"] {
        assert_eq!(output(&dir, &format!("cli --redis {start}{} PING", node.spec.redis())), "PONG\n");
    }
    assert_succeeds(&dir, "cli PING", &[("RUMOUR_REDIS", &format!("0.0.0.0:{}", node.spec.redis()))]);
    for wrong in ["off", "localhost:x", "localhost:65536", "localhost:", "http://localhost:1?x"] {
        assert!(one_line(&run_with(&dir, &format!("health --admin {wrong}"), &[]), 2).contains("--admin"));
    }
    assert!(one_line(&run_with(&dir, "health", &[("RUMOUR_ADMIN", "a b")]), 2).contains("RUMOUR_ADMIN"));
}

#[test]
fn commands_fall_back_on_the_settings_of_the_node() {
    let dir = TempDir::new();
    dir.write("token", "sesame");
    let (metrics, dead) = (local(free_ports(1)).to_string(), local(free_ports(1)).to_string());
    let spec = Spec::keyed(&dir, "a");
    let node = spec.with("--metrics", &metrics).with("--admin-token-file", "token").start();
    wait_for("it listens", PATIENCE, || request(node.spec.admin(), "GET /healthz", "Host: localhost"));
    let (admin, any) = (local(node.spec.admin()).to_string(), format!("0.0.0.0:{}", node.spec.admin()));

    assert_succeeds(&dir, "health", &[("RUMOUR_ADMIN", &any)]);
    assert_succeeds(&dir, "health", &[("RUMOUR_ADMIN", &admin), ("RUMOUR_ADMIN_URL", "")]);
    assert_succeeds(&dir, "health", &[("RUMOUR_ADMIN", &dead), ("RUMOUR_ADMIN_URL", &admin)]);
    assert_succeeds(
        &dir,
        &format!("health --admin {admin}"),
        &[("RUMOUR_ADMIN", "off"), ("RUMOUR_ADMIN_URL", &dead)],
    );
    assert_succeeds(&dir, "health", &[("RUMOUR_ADMIN", &admin), ("HTTP_PROXY", &format!("http://{dead}"))]);

    let token = ("RUMOUR_ADMIN_TOKEN_FILE", "token");
    assert_succeeds(&dir, "status", &[("RUMOUR_ADMIN", &any), token]);
    let other_node = run_with(&dir, &format!("status --admin {admin}"), &[("RUMOUR_ADMIN", &dead), token]);
    assert!(one_line(&other_node, 1).contains("--token-file"));

    assert!(one_line(&run_with(&dir, "health", &[("RUMOUR_ADMIN", "off")]), 1).contains("is off"));
    let only_metrics = [("RUMOUR_ADMIN", "off"), ("RUMOUR_METRICS", &metrics)];
    assert_succeeds(&dir, "health", &only_metrics);
    assert!(one_line(&run_with(&dir, "status", &only_metrics), 1).contains("is off"));

    dir.write("rumour.toml", &format!("admin = '{admin}'"));
    assert_succeeds(&dir, "health", &[]);
    assert!(one_line(&run_with(&dir, "health", &[("RUMOUR_ADMIN", &dead)]), 1).contains(&dead));
    // No such host can exist, because a label of a host name has at most 63 characters.
    dir.write("rumour.toml", &format!("admin = '{}.invalid'", "x".repeat(64)));
    assert!(one_line(&run_with(&dir, "status --token-file token", &[]), 2).contains("to send your token"));
    // A mistake in an edited file must not fail the liveness probe of a running node.
    dir.write("rumour.toml", "admin = ");
    assert_succeeds(&dir, "health", &[("RUMOUR_ADMIN", &admin)]);
}

#[test]
fn commands_use_tls_when_the_settings_of_the_node_do() {
    let dir = TempDir::new();
    let authority = Authority::new(&dir, "ours");
    authority.issue(&dir, "localhost");
    authority.issue(&dir, "other");
    let spec = Spec::keyed(&dir, "a").with("--admin-cert-file", "localhost.ours.pem");
    let node = spec.with("--admin-cert-key-file", "localhost.ours.key").start();
    let port = node.spec.admin();
    eventually("it listens", || std::net::TcpStream::connect(local(port)).is_ok());
    let any = format!("0.0.0.0:{port}");
    let settings = |certificate| [("RUMOUR_ADMIN", any.as_str()), ("RUMOUR_ADMIN_CERT_FILE", certificate)];
    assert_succeeds(&dir, "status", &settings("localhost.ours.pem"));
    assert_succeeds(&dir, &format!("health --admin 127.0.0.1:{port}"), &settings("localhost.ours.pem"));
    assert!(one_line(&run_with(&dir, "health", &settings("other.ours.pem")), 1).contains("certificate"));

    let health = format!("health --admin localhost:{port} --admin-ca-file ours.pem");
    output(&dir, &health);
    let misnamed = run_with(&dir, &format!("health --admin 127.0.0.1:{port} --admin-ca-file ours.pem"), &[]);
    assert!(one_line(&misnamed, 1).contains("is not for 127.0.0.1"));
    let system = format!("health --admin https://localhost:{port}");
    assert_succeeds(&dir, &system, &[("SSL_CERT_FILE", "ours.pem")]);
    Authority::new(&dir, "theirs");
    assert!(
        one_line(&run_with(&dir, &system, &[("SSL_CERT_FILE", "theirs.pem")]), 1).contains("--admin-ca-file")
    );
    let mismatched =
        format!("{health} --client-cert-file other.ours.pem --client-key-file localhost.ours.key");
    assert!(one_line(&run_with(&dir, &mismatched, &[]), 1).contains("localhost.ours.key"));
}

/// Waits until all views of the node show this health and cause. Returns the text of `status`.
#[track_caller]
fn wait_agreement(dir: &TempDir, node: &Node, health: &str, cause: &str) -> String {
    wait_overview(node, cause, |seen| {
        seen["verdict"]["health"] == health && seen["verdict"]["cause"].as_str().unwrap_or("").contains(cause)
    });
    let ask = |command| output(dir, &format!("{command} --admin http://{}", local(node.spec.admin())));
    wait_for("the views agree", PATIENCE, || {
        let verdict = node.ask("top")?["verdict"].take();
        let (status, top) = (ask("status"), ask("top"));
        let (_, api) = request(node.spec.admin(), "GET /api/v1/status", "Host: localhost")?;
        let agree = status.starts_with(&format!("a in cluster rumour: {health},"))
            && status.lines().nth(1) == top.lines().nth(1)
            && serde_json::from_str::<Value>(&api).unwrap()["verdict"] == verdict
            && node.ask("status")?["verdict"] == verdict;
        if agree { Ok(status) } else { Err(format!("{status}\n{top}")) }
    })
}

#[test]
fn status_and_top_agree_while_a_member_is_down() {
    let dir = TempDir::new();
    let mut nodes = settled_cluster(&dir, 3, |spec| spec.with("--rebalance-after", "1h"));
    wait_agreement(&dir, &nodes[0], "healthy", "");
    nodes[2].kill();
    let status = wait_agreement(&dir, &nodes[0], "degraded", "c is unreachable");
    let top = output(&dir, &format!("top --admin http://{}", local(nodes[0].spec.admin())));
    for text in [&status, &top] {
        assert!(text.contains("restart nothing") && text.contains("`rumour forget c --admin="), "{text}");
    }
    let members = output(&dir, &format!("members --admin http://{}", local(nodes[0].spec.admin())));
    for text in [status, members] {
        assert!(text.lines().any(|line| line == "c: unreachable"), "{text}");
    }
}

#[test]
fn status_and_top_agree_on_a_node_that_has_no_cluster_yet() {
    let dir = TempDir::new();
    let silent = UdpSocket::bind(local(0)).unwrap();
    let node = Spec::keyed(&dir, "a").seed(silent.local_addr().unwrap().port()).start();
    wait_agreement(&dir, &node, "unavailable", "a is not ready");
}
