//! Tests of `--max-value-size` and `--max-collection-size`.

use std::net::TcpStream;
use std::time::Duration;

use crate::support::{
    Client, Node, Reply, Spec, TempDir, assert_contains, cluster_with, is_caught_up, run_line, wait_for,
};

const MIB: usize = 1024 * 1024;
/// How long a debug build may take to transfer, save or load a large key.
const TRANSFER_TIME: Duration = Duration::from_secs(900);

fn with_limits(spec: Spec, value: &str, collection: &str) -> Spec {
    spec.with("--max-value-size", value).with("--max-collection-size", collection)
}

#[test]
fn limits_outside_their_ranges_are_refused() {
    let refusal = |builder: rumour::NodeBuilder| builder.check().unwrap_err().to_string();
    let local = rumour::NodeBuilder::local;
    assert_contains(&refusal(local().max_value_size(513 << 20)), &["max_value_size", "512mib"]);
    assert_contains(&refusal(local().max_collection_size(0)), &["max_collection_size", "4096mib"]);
    local().max_value_size(512 << 20).max_collection_size(4 << 30).check().unwrap();
}

#[test]
fn lower_limits_restrict_clients_but_not_merges() {
    let dir = TempDir::new();
    let low = with_limits(Spec::keyed(&dir, "a"), "1mib", "1mib").serve();
    let value = vec![7; MIB + 1];
    let mut client = low.client();
    assert_contains(&client.call(&[b"SET", b"k", &value]).error(), &["1048576 is the limit"]);
    assert!(client.say("SETRANGE k 1048576 x").is_error("ERR string exceeds"));

    // It starts only now, because the limits of the primary apply to `SETRANGE`.
    let high = Spec::keyed(&dir, "b").seed(low.spec.peer()).serve();
    // Until it has caught up, it forwards its writes.
    wait_stored(&high, 0);
    assert_eq!(high.client().call(&[b"HSET", b"h", b"f", &value]), Reply::Number(1));
    client.wait_reply("HSTRLEN h f", &Reply::Number(1_048_577));
    assert!(client.say("HSET h g v").is_error("ERR the key would take"));
    assert_eq!(client.say("HDEL h f"), Reply::Number(1));
}

#[test]
fn value_above_the_default_is_written_exported_and_imported() {
    let dir = TempDir::new();
    let node = with_limits(Spec::keyed(&dir, "a"), "17mib", "1gib").serve();
    let mut client = node.client();
    assert_eq!(
        client.say("CONFIG GET proto-max-bulk-len"),
        Reply::bulks(&["proto-max-bulk-len", "17825792"])
    );
    let value = vec![7; 17 * MIB];
    assert_eq!(client.call(&[b"SET", b"k", &value]), Reply::ok());
    assert!(client.say("APPEND k x").is_error("ERR string exceeds"));

    let run = |tool: &str| {
        let output = run_line(&dir, &format!("{tool} dump.rdb --redis {}", node.addr()));
        assert!(output.status.success(), "{output:?}");
    };
    run("export");
    assert_eq!(client.say("DEL k"), Reply::Number(1));
    run("import");
    assert!(client.say("GET k") == Reply::Bulk(value), "the value differs");
}

fn patient_client(node: &Node) -> Client {
    let socket = TcpStream::connect(node.addr()).unwrap();
    let client = Client::over(socket.try_clone().unwrap());
    socket.set_read_timeout(Some(TRANSFER_TIME)).unwrap();
    socket.set_write_timeout(Some(TRANSFER_TIME)).unwrap();
    client
}

/// Waits until the node itself stores this many bytes, because it could answer reads through its peer.
fn wait_stored(node: &Node, bytes: usize) {
    node.wait_ready(TRANSFER_TIME);
    node.wait_status(TRANSFER_TIME, |status| {
        is_caught_up(status, 2) && status["memory"]["used_bytes"].as_u64() >= Some(bytes as u64)
    });
}

/// Writes a key of `bytes` under high limits, and checks its replica. That node then restarts with the default
/// limits, and must receive the key from its peer, and later from a snapshot.
fn check_transfers(bytes: usize, write: impl Fn(&mut Client), check: impl Fn(&mut Client)) {
    let dir = TempDir::new();
    let mut nodes =
        cluster_with(&dir, 2, |spec| with_limits(spec, "64mib", "3gib").with("--snapshots", "saved"));
    write(&mut patient_client(&nodes[0]));
    wait_stored(&nodes[1], bytes);
    check(&mut patient_client(&nodes[1]));

    nodes[1].kill();
    let spec = nodes[1].spec.clone().replacing("--max-value-size", "8mib");
    nodes[1] = spec.replacing("--max-collection-size", "256mib").start();
    wait_stored(&nodes[1], bytes);
    check(&mut patient_client(&nodes[1]));

    wait_for("a snapshot is taken", TRANSFER_TIME, || match patient_client(&nodes[0]).say("SAVE") {
        Reply::Error(error) => Err(error),
        _ => Ok(()),
    });
    nodes.iter_mut().for_each(Node::kill);
    for node in &mut nodes {
        *node = node.spec.start();
    }
    for node in &nodes {
        wait_stored(node, bytes);
        check(&mut patient_client(node));
    }
}

#[test]
#[ignore = "transfers 64 MiB several times"]
fn release_only_value_of_64_mib_is_replicated_refilled_and_restored() {
    let value: Vec<u8> = (0..251).cycle().take(64 * MIB).collect();
    check_transfers(
        value.len(),
        |client| assert_eq!(client.call(&[b"SET", b"k", &value]), Reply::ok()),
        |client| assert!(client.say("GET k").bytes() == value, "the value differs"),
    );
}

#[test]
#[ignore = "takes minutes and about 10 GiB of memory"]
fn release_only_list_of_2_gib_is_replicated_refilled_and_restored() {
    let element = |index: i64| index.to_le_bytes().repeat(MIB / 2);
    let write = |client: &mut Client| {
        for index in 0..512 {
            assert_eq!(client.call(&[b"RPUSH", b"k", &element(index)]), Reply::Number(index + 1));
        }
    };
    let check = |client: &mut Client| {
        client.wait_reply("LLEN k", &Reply::Number(512));
        for index in (0..512).step_by(73) {
            assert!(client.say(&format!("LINDEX k {index}")).bytes() == element(index), "{index}");
        }
    };
    check_transfers(2048 * MIB, write, check);
}
