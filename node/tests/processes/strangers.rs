//! Tests that outsiders are refused and counted, and do not harm cluster members.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use serde_json::Value;

use crate::shared::random::Random;
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, keygen, local, wait_value};

/// Maximum memory growth of a node under junk traffic: about half the size of ten thousand datagrams.
const GROWTH_LIMIT_KIB: u64 = 4 * 1024;
/// Maximum memory growth for handshakes in progress, of which a node has at most a few dozen at a time.
const HANDSHAKES_LIMIT_KIB: u64 = 16 * 1024;

/// Starts a node that holds one key.
fn victim() -> Node {
    let node = Spec::keyed(&TempDir::new(), "victim").serve();
    assert_eq!(node.say("SET secret treasure"), Reply::ok());
    node
}

fn assert_unharmed(node: &mut Node, resident_before_kib: u64, growth_limit_kib: u64) {
    assert!(node.is_running());
    assert_eq!(node.members().expect("it answers"), ["victim healthy"]);
    assert_eq!(node.say("GET secret"), Reply::bulk("treasure"));
    let grown = node.resident_kib().saturating_sub(resident_before_kib);
    assert!(grown < growth_limit_kib, "grew by {grown} KiB");
}

/// Starts an outsider, and checks that it can neither join nor read and that both sides report the reason.
fn is_turned_away(stranger: &Spec, node: &mut Node, reason: &str, told: &str) {
    let resident = node.resident_kib();
    let stranger = stranger.clone().seed(node.spec.peer()).start();
    node.wait_refused(reason, 1);
    stranger.wait_status(PATIENCE, |_| true);
    let says_why = |seed: &Value| seed["error"].as_str().is_some_and(|error| error.contains(told));
    let seed =
        wait_value("the stranger says what is wrong", || stranger.status()["seeds"][0].clone(), says_why);
    assert_eq!(seed["reached"], false);
    assert_eq!(stranger.members().expect("it answers"), ["stranger joining"]);
    assert!(stranger.say("GET secret").is_error("LOADING "));
    assert_unharmed(node, resident, GROWTH_LIMIT_KIB);
}

#[test]
fn a_node_with_another_key_neither_joins_nor_reads() {
    let mut node = victim();
    let key = keygen(&node.spec.dir, "other.key");
    let stranger = Spec::new(&node.spec.dir, "stranger", &key);
    is_turned_away(&stranger, &mut node, "unknown_certificate", "check the cluster key");
}

#[test]
fn a_node_of_another_cluster_name_neither_joins_nor_reads() {
    let mut node = victim();
    let stranger = Spec::keyed(&node.spec.dir, "stranger").with("--cluster", "elsewhere");
    is_turned_away(&stranger, &mut node, "wrong_cluster", "another cluster name");
}

/// Sends datagrams to the peer port, slowly enough that the kernel drops few. Returns the number sent.
fn pester(node: &Node, datagrams: impl Iterator<Item = Vec<u8>>) -> u64 {
    let socket = UdpSocket::bind(local(0)).expect("a socket");
    let mut sent = 0;
    for datagram in datagrams {
        socket.send_to(&datagram, local(node.spec.peer())).expect("loopback takes it");
        sent += 1;
        if sent % 20 == 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    sent
}

/// Captures the first datagrams of `count` real handshakes, by acting as the seeds of a new node.
fn first_datagrams(dir: &TempDir, count: usize) -> Vec<Vec<u8>> {
    let seeds: Vec<UdpSocket> = (0..count).map(|_| UdpSocket::bind(local(0)).expect("a socket")).collect();
    let port = |seed: &UdpSocket| seed.local_addr().expect("its port").port();
    let newcomer = seeds.iter().fold(Spec::keyed(dir, "newcomer"), |spec, seed| spec.seed(port(seed)));
    let _newcomer = newcomer.start();
    let first = |seed: &UdpSocket| {
        seed.set_read_timeout(Some(PATIENCE)).expect("a socket");
        let mut datagram = vec![0; 2_000];
        let length = seed.recv(&mut datagram).expect("the beginning of a handshake");
        datagram.truncate(length);
        assert!(length >= 1_200 && datagram[0] & 0xc0 == 0xc0, "no QUIC Initial: {:?}", &datagram[..8]);
        datagram
    };
    seeds.iter().map(first).collect()
}

fn refused_datagrams(node: &Node) -> u64 {
    node.refused("malformed_datagrams") + node.refused("stray_datagrams")
}

#[test]
fn random_datagrams_are_counted_and_leak_no_memory() {
    let mut node = victim();
    let resident = node.resident_kib();
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    let sent = pester(&node, (0..10_000).map(|_| random.noise(1_500)));
    // The kernel may have dropped some.
    wait_value("the datagrams are counted", || refused_datagrams(&node), |counted| *counted >= sent * 9 / 10);
    assert_unharmed(&mut node, resident, GROWTH_LIMIT_KIB);
}

#[test]
fn truncated_handshakes_are_counted_and_leak_no_memory() {
    let mut node = victim();
    let initials = first_datagrams(&node.spec.dir, 40);
    let initial = &initials[0];
    let length = initial.len();

    let resident = node.resident_kib();
    let mut random = Random(0x2545_f491_4f6c_dd1d);
    let short = pester(&node, (0..3_000).map(|turn| initial[..turn * 1_199 / 3_000].to_vec()));
    node.wait_refused("malformed_datagrams", short * 9 / 10);
    // Send full-length but corrupt datagrams: one byte changed, or noise after a valid header.
    let corrupt = (0..3_000).map(|turn| {
        let mut datagram = initial.clone();
        let from = if turn % 2 == 0 { random.below(length) } else { 30 };
        let to = if turn % 2 == 0 { from + 1 } else { length };
        let noise = random.bytes(to - from);
        datagram.splice(from..to, noise);
        datagram
    });
    pester(&node, corrupt);
    // Send valid first datagrams and never continue the handshakes. Under load, the node first requires
    // address validation, and those attempts are not counted.
    let before = node.refused("handshake_timeout");
    for initial in &initials {
        pester(&node, std::iter::once(initial.clone()));
    }
    node.wait_refused("handshake_timeout", before + 20);
    assert_unharmed(&mut node, resident, HANDSHAKES_LIMIT_KIB);
    // A legitimate member can still join.
    let friend = Spec::keyed(&node.spec.dir, "friend").seed(node.spec.peer()).serve();
    assert_eq!(friend.say("GET secret"), Reply::bulk("treasure"));
}

/// Sends bytes on a new connection and waits until the node closes it.
fn throw(port: u16, bytes: &[u8]) {
    let mut stream = TcpStream::connect(local(port)).expect("the door is open");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    // The node may close the connection before it has read everything.
    let _ = stream.write_all(bytes).and_then(|()| stream.shutdown(std::net::Shutdown::Write));
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the door keeps a dead connection");
    }
}

#[test]
fn garbage_on_tcp_ports_is_counted_and_leaks_no_memory() {
    let mut node = victim();
    let mut bystander: Client = node.client();
    let (redis, admin) = (node.spec.redis(), node.spec.admin());
    let resident = node.resident_kib();
    let mut random = Random(0xda94_2042_e4dd_58b5);
    for turn in 0..300 {
        let mut bytes = random.noise(5_000);
        if turn % 3 == 0 {
            bytes.splice(0..0, *b"*3\r\n$3\r\nSET\r\n$");
        }
        throw(redis, &bytes);
        if turn % 3 == 0 {
            throw(admin, &bytes);
        }
    }
    for _ in 0..50 {
        throw(redis, b"*1\r\n$4\r\nPING\r\n*zzz\r\n");
        throw(redis, b"*1048576\r\n$8388608\r\nnot that much");
    }
    assert!(node.refused("redis_protocol_errors") >= 100, "{}", node.status());
    assert_eq!(bystander.say("GET secret"), Reply::bulk("treasure"));
    assert_unharmed(&mut node, resident, GROWTH_LIMIT_KIB);
}
