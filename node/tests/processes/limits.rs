//! Tests that a node with low resource limits serves as many clients as it can and sends the others an error.

use std::ffi::OsStr;
use std::net::TcpStream;
use std::path::Path;

use crate::operating::wait_overview;
use crate::shared::http::request;
use crate::support::{PATIENCE, Reply, Spec, TempDir, local, run_by};

#[test]
fn clients_beyond_the_hard_file_limit_get_an_error() {
    let spec = Spec::keyed(&TempDir::new(), "a").with("--redis-max-clients-per-address", "1000");
    // The node may raise the soft limit up to the hard limit.
    let node = spec.serve_as(|command| {
        let rumour = command.get_program().to_owned();
        run_by(command, Path::new("/usr/bin/prlimit"), &[OsStr::new("--nofile=64:400"), &rumour]);
    });
    let mut clients: Vec<_> = (0..208).map(|_| node.client()).collect();
    for client in &mut clients {
        assert_eq!(client.say("PING"), Reply::Status("PONG".to_owned()));
    }
    for _ in 0..20 {
        let reply = node.client().reply();
        assert_eq!(reply, Reply::Error("ERR max number of clients reached".to_owned()));
    }
    node.wait_ready(PATIENCE);
    assert!(node.refused("redis_rejected_connections") >= 20);
}

#[test]
fn idle_connections_and_probes_of_the_wrong_port_do_no_harm() {
    let node = Spec::keyed(&TempDir::new(), "a").serve();
    let _idle = Vec::from_iter((0..140).map(|_| TcpStream::connect(local(node.spec.admin())).unwrap()));
    assert_eq!(request(node.spec.admin(), "GET /healthz", "Host: localhost").unwrap().0, 200);

    for _ in 0..100 {
        let mut probe = node.client();
        probe.send(b"POST / HTTP/1.1\r\n");
        assert!(probe.is_closed());
    }
    assert_eq!(node.log().matches("sent an HTTP request").count(), 1);
}

#[test]
fn node_that_refuses_writes_is_not_healthy_and_logs_why() {
    let node = Spec::keyed(&TempDir::new(), "a")
        .with("--max-memory", "2mb")
        .with("--eviction", "noeviction")
        .serve();
    let mut client = node.client();
    let value = "v".repeat(10_000);
    assert!((0..1_000).any(|key| client.say(&format!("SET {key} {value}")).is_error("OOM")));
    let overview = wait_overview(&node, "a warning", |overview| overview["verdict"]["health"] == "degraded");
    assert_eq!(overview["verdict"]["cause"], "a is refusing ordinary commands");
    node.wait_log("this node refuses ordinary commands");
}
