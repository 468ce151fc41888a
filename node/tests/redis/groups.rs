//! Tests the consumer groups of streams across nodes, with blocked consumers, and when their key is copied or saved.

use rumour::ClusterKey;

use crate::blocking::block;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, assert_line, encode, eventually, is_error, line};
use crate::turns::await_first_primary;

/// Returns the IDs in the reply to a read of one stream.
fn ids(reply: &Reply) -> Vec<String> {
    reply.items()[0].items()[1].items().iter().map(|entry| entry.items()[0].text().to_owned()).collect()
}

fn read(client: &mut Client, key: &str, consumer: &str) -> Vec<String> {
    ids(&client.say(&format!("XREADGROUP GROUP g {consumer} COUNT 2 STREAMS {key} >")))
}

/// Returns the ID and the consumer of each pending entry.
fn pending(client: &mut Client, key: &str) -> Vec<String> {
    let describe = |it: &Reply| format!("{} {}", it.items()[0].text(), it.items()[1].text());
    client.say(&format!("XPENDING {key} g - + 100")).items().iter().map(describe).collect()
}

/// Leaves one entry of `s` acknowledged, one claimed, two others pending and one undelivered.
fn fill(client: &mut Client) {
    client.say("XGROUP CREATE s g $ MKSTREAM");
    (1..=5).for_each(|id| _ = client.say(&format!("XADD s {id} f v")));
    assert_eq!(read(client, "s", "ada"), ["1-0", "2-0"]);
    assert_eq!(read(client, "s", "bob"), ["3-0", "4-0"]);
    assert_eq!(client.say("XACK s g 1 5"), line(":1"));
    assert_eq!(client.say("XCLAIM s g eve 0 3 JUSTID").texts(), ["3-0"]);
}

fn assert_continues(client: &mut Client, key: &str) {
    assert_eq!(pending(client, key), ["2-0 ada", "3-0 eve", "4-0 bob"]);
    assert_eq!(ids(&client.say(&format!("XREADGROUP GROUP g bob STREAMS {key} 0"))), ["4-0"]);
    assert_eq!(read(client, key, "ada"), ["5-0"]);
    assert_eq!(client.say(&format!("XACK {key} g 1 2 3 4 5")), line(":4"));
    assert_eq!(client.say(&format!("XLEN {key}")), line(":5"));
}

#[test]
fn copies_of_a_stream_have_its_groups() {
    let (_door, mut client) = Door::with_client();
    fill(&mut client);
    let dump = client.value(&["DUMP", "s"]).bytes();
    client.send(&encode(&[&b"RESTORE"[..], b"restored", b"0", &dump[..]]));
    assert_eq!(client.reply(), line("+OK"));
    client.say("COPY s copied");
    client.say("RENAME s renamed");
    ["restored", "copied", "renamed"].into_iter().for_each(|key| assert_continues(&mut client, key));
    client.say("XADD s 1 f v");
    assert_line(&mut client, "XPENDING s g", "-NOGROUP");
}

#[test]
fn groups_survive_a_snapshot_and_a_restart() {
    let (folder, key) = (tempfile::tempdir().unwrap(), ClusterKey::generate().unwrap());
    let start = || Door::with_snapshots(folder.path(), &key);
    let door = start();
    fill(&mut door.client());
    door.runtime.block_on(door.node.snapshot()).unwrap();
    door.stop();
    let door = start();
    assert_continues(&mut door.client(), "s");
}

#[test]
fn a_group_continues_after_its_primary_has_stopped() {
    let mut nodes = Nodes::start(3, |node| node);
    await_first_primary(&nodes);
    let mut client = nodes[1].client();
    fill(&mut client);
    nodes.stop(0);
    assert_continues(&mut client, "s");
}

#[test]
fn consumers_at_different_nodes_take_turns_and_each_group_gets_every_entry() {
    let nodes = Nodes::start(3, |node| node);
    await_first_primary(&nodes);
    let mut producer = nodes[0].client();
    producer.say("XGROUP CREATE s g $ MKSTREAM");
    producer.say("XGROUP CREATE s other $");
    let wait = |at: usize, group: &str, blocked: usize| {
        block(nodes[at].addr, &format!("XREADGROUP GROUP {group} c{at} COUNT 1 BLOCK 0 STREAMS s >"), blocked)
    };
    let mut consumers = [0, 1, 2].map(|at| wait(at, "g", 1));
    let mut other = wait(1, "other", 2);
    producer.send(b"XADD s 1 f v\r\nXADD s 2 f v\r\nXADD s 3 f v\r\n");
    let mut shares = consumers.each_mut().map(|consumer| ids(&consumer.reply()).join(" "));
    shares.sort();
    assert_eq!(shares, ["1-0", "2-0", "3-0"]);
    assert_eq!(ids(&other.reply()), ["1-0"]);
    eventually("every node lists the pending entries", || {
        nodes.iter().all(|door| pending(&mut door.client(), "s").len() == 3)
    });
}

#[test]
fn a_blocked_consumer_goes_first_and_learns_that_its_group_is_gone() {
    let (door, mut client) = Door::with_client();
    let request = "XREADGROUP GROUP g ada BLOCK 0 STREAMS s >";
    for removal in ["XGROUP DESTROY s g", "DEL s"] {
        client.say("XGROUP CREATE s g $ MKSTREAM");
        let mut consumer = block(door.addr, request, 1);
        client.send(b"XADD s * f v\r\nXREADGROUP GROUP g bob STREAMS s >\r\n");
        assert_eq!(ids(&consumer.reply()), [client.reply().text()]);
        assert_eq!(client.reply(), line("*-1"));
        let mut consumer = block(door.addr, request, 1);
        client.say(removal);
        assert!(is_error(&consumer.reply(), "NOGROUP"), "{removal}");
    }
}

#[test]
fn consumed_entries_leave_nothing_behind() {
    let (_door, mut client) = Door::with_client();
    client.say("XGROUP CREATE s g $ MKSTREAM");
    // The size rises and falls as buffers are compacted.
    let mut bytes_max = |jobs: std::ops::Range<u32>| {
        let mut bytes_max = 0;
        for id in jobs {
            client.say(&format!("XADD s MAXLEN 1 {id} f v"));
            read(&mut client, "s", "ada");
            client.say(&format!("XCLAIM s g bob 0 {id}"));
            assert_eq!(client.say(&format!("XACK s g {id}")), line(":1"));
            bytes_max = bytes_max.max(client.say("MEMORY USAGE s").number().unwrap());
        }
        bytes_max
    };
    let (early, late) = (bytes_max(1..200), bytes_max(200..1_000));
    assert!(late < early + 800, "{early} bytes became {late}");
}
