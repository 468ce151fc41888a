//! Tests clients that send much before they read, within the limits of their buffers and beyond them.

use std::io::{ErrorKind, Write};

use crate::shared::resp::encode;
use crate::support::{Client, Node, Reply, Spec, TempDir, assert_contains, cluster_with};

const MIB: usize = 1024 * 1024;

fn node_with(flag: &str, value: &str) -> Node {
    Spec::keyed(&TempDir::new(), "a").with(flag, value).serve()
}

/// Sends a transaction without its `EXEC`, and returns the errors.
pub(crate) fn queue_values(client: &mut Client, values: usize, value_bytes: usize) -> String {
    let value = "v".repeat(value_bytes);
    assert_eq!(client.say("MULTI"), Reply::ok());
    for key in 0..values {
        client.send(&encode(&["SET", &format!("{{t}}{key}"), &value]));
    }
    let replies = (0..values).map(|_| client.reply());
    replies.filter(|reply| reply.is_error("")).map(Reply::error).collect()
}

/// Sends requests without reading a reply, until the node closes the connection.
fn assert_disconnected(node: &Node, request: &[u8], reason: &str) {
    let mut client = node.client();
    let error = (0..200 * MIB / request.len()).find_map(|_| client.stream.get_mut().write_all(request).err());
    let kind = error.expect("the node has accepted everything").kind();
    assert!([ErrorKind::BrokenPipe, ErrorKind::ConnectionReset].contains(&kind), "{kind}");
    node.wait_log(reason);
    assert_eq!(node.refused("redis_memory"), 1);
}

/// One node owns the key, so the other forwards or routes the requests.
#[test]
fn pipeline_beyond_the_socket_buffers_is_answered_once_and_in_order() {
    const READS: usize = 2_500;
    const FILLERS: usize = 40;
    let nodes = cluster_with(&TempDir::new(), 2, |spec| spec.with("--replicas", "1"));
    let value = "v".repeat(10_000);
    let increment = encode(&["INCR", "n"]);
    // These requests fill the socket once the replies to the reads have paused the connection.
    let filler = encode(&["ECHO", &"x".repeat(MIB)]).repeat(FILLERS);
    let requests = [&increment[..], &encode(&["GET", "k"]).repeat(READS), &filler, &increment].concat();
    for (node, route) in nodes.iter().flat_map(|node| [(node, "LOCAL"), (node, "ALL")]) {
        let mut client = node.client_with(&format!("RUMOUR.ROUTE {route}"));
        client.say_all(&["SET n 0", &format!("SET k {value}")]);
        client.send(&requests);
        assert_eq!(client.reply(), Reply::Number(1));
        assert!((0..READS).all(|_| client.reply() == Reply::bulk(&value)));
        assert!((0..FILLERS).all(|_| client.reply().bytes().len() == MIB));
        assert_eq!(client.reply(), Reply::Number(2));
    }
}

#[test]
fn requests_after_quit_do_not_hold_up_the_replies_before_it() {
    let node = Spec::keyed(&TempDir::new(), "a").serve();
    let mut client = node.client();
    let text = "x".repeat(MIB);
    let echo = encode(&["ECHO", &text]);
    client.send(&[echo.repeat(11), encode(&["QUIT"]), echo.repeat(60)].concat());
    assert!((0..11).all(|_| client.reply() == Reply::bulk(&text)));
    assert_eq!(client.reply(), Reply::ok());
}

#[test]
fn transaction_of_20_megabytes_runs_at_any_node() {
    assert_transaction_runs_at_any_node(200, 100_000);
}

#[test]
#[ignore = "takes half a minute"]
fn release_only_transaction_of_20_000_values_runs_at_any_node() {
    assert_transaction_runs_at_any_node(20_000, 1_000);
}

fn assert_transaction_runs_at_any_node(values: usize, value_bytes: usize) {
    let nodes = cluster_with(&TempDir::new(), 2, |spec| spec.with("--replicas", "1"));
    for (node, route) in nodes.iter().flat_map(|node| [(node, "LOCAL"), (node, "ALL")]) {
        let mut client = node.client_with(&format!("RUMOUR.ROUTE {route}"));
        let mark = format!("{}{route}", node.spec.name);
        assert_eq!(queue_values(&mut client, values, value_bytes), "");
        client.say(&format!("SET {{t}}last {mark}"));
        assert_eq!(
            client.say("EXEC").items().iter().filter(|reply| **reply == Reply::ok()).count(),
            values + 1
        );
        for reader in &nodes {
            reader.client().wait_reply("GET {t}last", &Reply::bulk(&mark));
        }
    }
}

#[test]
fn client_that_reads_nothing_is_disconnected_at_each_limit() {
    let echo = encode(&["ECHO", &"x".repeat(10_000)]);
    for (setting, value) in [
        ("client-query-buffer-limit", "2mib"),
        ("maxmemory-clients", "8mib"),
        ("client-output-buffer-limit", "normal 20mb 0 0"),
        ("client-output-buffer-limit", "normal 0 1mb 0"),
    ] {
        let node = node_with(&format!("--{setting}"), value);
        assert_disconnected(&node, &echo, setting);
        assert_eq!(queue_values(&mut node.client(), 1_000, 1_000), "", "the memory is released");
    }
}

#[test]
fn unauthenticated_client_gets_no_buffer_for_its_requests() {
    let dir = TempDir::new();
    dir.write("password", "sesame");
    let spec = Spec::keyed(&dir, "a").with("--redis-password-file", "password");
    let node = spec.with("--maxmemory-clients", "4mib").serve();
    assert_disconnected(&node, &encode(&["x".repeat(100)]).repeat(100), "has not authenticated");
}

#[test]
fn transactions_share_the_total_which_can_change_at_runtime() {
    let node = node_with("--maxmemory-clients", "3mib");
    let mut first = node.client();
    let mut second = node.client();
    assert_eq!(queue_values(&mut first, 2_000, 1_000), "");
    assert_contains(&queue_values(&mut second, 2_000, 1_000), &["OOM", "maxmemory-clients"]);
    node.wait_log("maxmemory-clients");
    assert!(second.say("EXEC").is_error("EXECABORT"));
    assert_eq!(first.say("DISCARD"), Reply::ok());
    assert_eq!(queue_values(&mut second, 2_000, 1_000), "");

    assert!(first.say("CONFIG SET maxmemory-clients much").is_error("ERR"));
    assert_eq!(first.say("CONFIG SET maxmemory-clients 0"), Reply::ok());
    assert_eq!(first.say("CONFIG GET maxmemory-clients"), Reply::bulks(&["maxmemory-clients", "0"]));
    assert_eq!(queue_values(&mut first, 2_000, 1_000), "");
}
