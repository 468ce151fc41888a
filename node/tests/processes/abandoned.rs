//! Tests which connections a node closes after a pause.

use std::io::{ErrorKind, Read};
use std::net::Shutdown;
use std::thread::sleep;
use std::time::Duration;

use crate::support::{Client, Reply, Spec, TempDir, cluster};

const PAUSE: Duration = Duration::from_secs(3);

#[track_caller]
fn assert_closed_without_reply(client: &mut Client) {
    let read = client.stream.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset)), "{read:?}");
}

#[test]
fn resumed_node_closes_open_and_queued_connections_unread() {
    let nodes = cluster(&TempDir::new(), 2);
    let node = &nodes[0];
    let mut idle = node.client_with("SET kept v");
    let mut local = node.client_with("RUMOUR.ROUTE local");
    let mut routed = node.client_with("RUMOUR.ROUTE all");
    routed.say_all(&["MULTI", "SET routed v"]);
    // The node checks only periodically whether it has peers.
    sleep(Duration::from_secs(1));

    node.signal("STOP");
    local.send(b"DEL kept\r\nSET local v\r\n");
    routed.send(b"EXEC\r\n");
    let mut queued = node.client();
    queued.send(b"SET queued v\r\n");
    node.client().send(b"SET closed v\r\n");
    sleep(PAUSE);
    node.signal("CONT");

    for client in [&mut idle, &mut local, &mut routed, &mut queued] {
        assert_closed_without_reply(client);
    }
    assert_eq!(node.say("EXISTS local routed queued closed"), Reply::Number(0));
    assert_eq!(node.say("GET kept"), Reply::bulk("v"));

    let mut half_closed = node.client();
    half_closed.send(b"SET served v\r\n");
    half_closed.stream.get_ref().shutdown(Shutdown::Write).unwrap();
    assert_eq!(half_closed.reply(), Reply::ok());
}

#[test]
fn single_node_keeps_its_connections_through_a_pause() {
    let node = Spec::keyed(&TempDir::new(), "a").serve();
    let mut client = node.client_with("SET key v");
    node.signal("STOP");
    client.send(b"GET key\r\n");
    sleep(PAUSE);
    node.signal("CONT");
    assert_eq!(client.reply(), Reply::bulk("v"));
}
