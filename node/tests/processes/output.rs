//! Tests that a node or command whose output is full or unread loses only that output.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::{PATIENCE, Reply, Spec, TempDir, free_ports, one_line, rumour, send_signal};

#[test]
fn nodes_with_a_full_log_device_survive_a_peer_failure() {
    let dir = TempDir::new();
    let full = || File::options().write(true).open("/dev/full").expect("a device that is always full");
    let first = Spec::keyed(&dir, "a").with("--handover-timeout", "2s");
    let specs = ["b", "c"].map(|name| Spec::keyed(&dir, name).seed(first.peer()));
    let mut nodes =
        [&first, &specs[0], &specs[1]].map(|spec| spec.start_as(|command| _ = command.stderr(full())));
    for node in &nodes {
        node.wait_members(&["a healthy", "b healthy", "c healthy"], PATIENCE);
        // Otherwise the write below may have no other owner, and the stop would report that.
        node.wait_member(PATIENCE);
    }
    let [a, b, c] = &mut nodes;
    c.kill();
    for node in [&mut *a, b] {
        node.wait_members(&["a healthy", "b healthy", "c down"], PATIENCE);
        assert!(node.is_running() && node.refused("log_lines") > 0);
        assert_eq!(node.say("SET k v"), Reply::ok());
    }
    assert_eq!(a.terminate(), Some(0));
}

#[test]
fn node_with_an_unread_log_still_serves_and_stops() {
    let spec = Spec::keyed(&TempDir::new(), "a");
    let mut node = spec.serve_as(|command| _ = command.stderr(Stdio::piped()).env("RUMOUR_LOG", "debug"));
    let mut client = node.client();
    // Each failed login logs a line, and a pipe buffers only a few hundred lines.
    (0..3_000).for_each(|_| drop(client.say("AUTH nobody x")));
    assert_eq!(client.say("SET k v"), Reply::ok());
    assert!(node.refused("log_lines") > 0);
    assert_eq!(node.terminate(), Some(0));
}

#[test]
fn command_ignores_a_closed_pipe_and_reports_a_full_device() {
    let dir = TempDir::new();
    let demo = || rumour(dir.path(), &["demo", "--nodes", "2", "--base-port", &free_ports(13).to_string()]);
    // On a busy machine, nodes may log warnings while they start.
    let mut child = demo()
        .env("RUMOUR_LOG", "error")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut first = String::new();
    BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut first).expect("a line");
    assert!(first.contains("2 peers found each other"), "{first}");
    // The rest of the table may have been written before the pipe was closed.
    send_signal(child.id(), "INT");
    let output = child.wait_with_output().expect("it ends");
    assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()), (Some(0), ""));

    let mut full = rumour(dir.path(), &["keygen"]);
    full.stdout(File::options().write(true).open("/dev/full").expect("a device that is always full"));
    let output = full.stderr(Stdio::piped()).output().expect("it ends");
    assert!(one_line(&output, 1).contains("cannot write to standard output"), "{output:?}");
}
