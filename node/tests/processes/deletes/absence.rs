//! A node is away while keys are deleted, popped and expire, and while their tombstones are forced out.

use std::time::Duration;

use super::{QUORUM, REMOVAL_LIMIT, Step, check, figure, wait_no_tombstones};
use crate::slots::{settled_cluster, wait_settled};
use crate::support::{Client, Node, PATIENCE, Reply, TempDir, wait_all_list, wait_for};

/// The number of keys with each prefix.
const KEYS: u64 = 100;
/// The length of a key of which about 30 tombstones fill a quarter of the memory limit.
const FILLER_BYTES: usize = 32_000;
const RETURN_LIMIT: Duration = Duration::from_secs(90);

/// Returns the steps for each key number, which replaces `#` in the commands.
fn for_each_key(steps: &[(&str, Reply)]) -> Vec<Step> {
    let of = |key: u64| {
        steps.iter().map(move |(command, reply)| (command.replace('#', &key.to_string()), reply.clone()))
    };
    (0..KEYS).flat_map(of).collect()
}

fn writes_before() -> Vec<Step> {
    for_each_key(&[
        ("SET deleted:# old", Reply::ok()),
        ("HSET expired:# field old", Reply::Number(1)),
        ("RPUSH popped:# old", Reply::Number(1)),
        ("SADD live:# kept removed", Reply::Number(2)),
    ])
}

fn writes_meanwhile() -> Vec<Step> {
    for_each_key(&[
        ("DEL deleted:#", Reply::Number(1)),
        ("PEXPIRE expired:# 1", Reply::Number(1)),
        ("LPOP popped:#", Reply::bulk("old")),
        ("SREM live:# removed", Reply::Number(1)),
        ("SET new:# new", Reply::ok()),
    ])
}

fn reads_after() -> Vec<Step> {
    for_each_key(&[
        ("GET deleted:#", Reply::Nil),
        ("HGET expired:# field", Reply::Nil),
        ("LLEN popped:#", Reply::Number(0)),
        ("SMEMBERS live:#", Reply::Many(vec![Reply::bulk("kept")])),
        ("GET new:#", Reply::bulk("new")),
    ])
}

/// Creates and deletes keys with long names until every node has forced out its earlier tombstones. The
/// names start with `prefix`.
fn force_tombstones_out(nodes: &[Node], prefix: &str) {
    let (mut clients, mut fillers) = (Vec::from_iter(nodes.iter().map(Node::client)), 0..);
    wait_for("tombstones are forced out", REMOVAL_LIMIT, || {
        for filler in fillers.by_ref().take(12) {
            let key = format!("{prefix}{filler:0FILLER_BYTES$}");
            // A full node may refuse the write, which is not the subject here.
            clients[filler % nodes.len()].say_all(&[format!("SET {key} x"), format!("DEL {key}")]);
        }
        let counts = |node| (figure(node, "/collection/forced"), figure(node, "/tombstones"));
        let counts = Vec::from_iter(nodes.iter().map(counts));
        let are_out = counts.iter().all(|(forced, left)| *forced > KEYS && *left < KEYS / 2);
        if are_out { Ok(()) } else { Err(format!("forced and left: {counts:?}")) }
    });
}

/// Repeats the reads until none is refused. A wrong reply fails the test.
#[track_caller]
fn check_answered_reads(client: &mut Client) {
    let (commands, expected): (Vec<_>, Vec<_>) = reads_after().into_iter().unzip();
    wait_for("all reads are answered", RETURN_LIMIT, || {
        let replies = commands.iter().zip(client.say_all(&commands)).zip(&expected);
        let (refused, wrong): (Vec<_>, Vec<_>) = replies
            .filter(|((_, reply), expected)| reply != *expected)
            .partition(|((_, reply), _)| matches!(reply, Reply::Error(_)));
        assert!(wrong.is_empty(), "{} wrong replies, first {:?}", wrong.len(), wrong[0]);
        refused.first().map_or(Ok(()), |refused| Err(format!("{refused:?}")))
    });
}

fn nothing_returns_with_an_absent_node(policy: &str, moves_slots: bool) {
    let nodes = settled_cluster(&TempDir::new(), 5, |spec| {
        spec.with("--max-memory", "4mb")
            .with("--eviction", policy)
            .with("--rebalance-after", if moves_slots { "2s" } else { "1h" })
    });
    let (absent, present) = nodes.split_last().unwrap();
    check(&mut nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL"), writes_before());

    absent.signal("STOP");
    wait_all_list(present, &["a healthy", "b healthy", "c healthy", "d healthy", "e down"]);
    if moves_slots {
        wait_settled(present);
    }
    check(&mut nodes[1].client_with(QUORUM), writes_meanwhile());
    force_tombstones_out(present, "");

    absent.signal("CONT");
    let mut clients = [absent, &nodes[1]].map(|node| node.client_with(QUORUM));
    std::thread::scope(|scope| {
        clients.iter_mut().for_each(|client| _ = scope.spawn(|| check_answered_reads(client)));
    });
    wait_settled(&nodes);
    wait_for("only the live keys have copies, three each", RETURN_LIMIT, || {
        let copies = Vec::from_iter(nodes.iter().map(|node| figure(node, "/keys")));
        if copies.iter().sum::<u64>() == 3 * 2 * KEYS { Ok(()) } else { Err(format!("{copies:?}")) }
    });
    check_answered_reads(&mut absent.client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL"));
}

#[test]
#[ignore = "takes a minute"]
fn release_only_nothing_returns_with_a_node_that_kept_its_slots() {
    nothing_returns_with_an_absent_node("noeviction", false);
}

#[test]
#[ignore = "takes a minute"]
fn release_only_nothing_returns_with_a_node_whose_slots_moved() {
    nothing_returns_with_an_absent_node("noeviction", true);
}

#[test]
#[ignore = "takes a minute"]
fn release_only_nothing_returns_with_a_node_under_volatile_ttl() {
    nothing_returns_with_an_absent_node("volatile-ttl", false);
}

/// The two sides of the partition run in turn.
#[test]
#[ignore = "takes a minute"]
fn release_only_deletes_of_an_isolated_node_survive_two_moves_of_its_slots() {
    let mut nodes = settled_cluster(&TempDir::new(), 6, |spec| {
        spec.with("--max-memory", "4mb").with("--eviction", "noeviction").with("--rebalance-after", "2s")
    });
    let writes =
        [("SET key:# old", Reply::ok()), ("SET brief:# x", Reply::ok()), ("DEL brief:#", Reply::Number(1))];
    check(&mut nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL"), for_each_key(&writes));
    // By then the writes count as merged, so their tombstones will not be kept for the absent writer.
    wait_no_tombstones(&nodes, REMOVAL_LIMIT);

    nodes[..5].iter().for_each(|node| node.signal("STOP"));
    nodes[5].wait_members(&["a down", "b down", "c down", "d down", "e down", "f healthy"], PATIENCE);
    let (mut client, keys) = (nodes[5].client(), Vec::from_iter((0..KEYS).map(|key| format!("key:{key}"))));
    let values = client.say_all(&Vec::from_iter(keys.iter().map(|key| format!("GET {key}"))));
    let is_owned = Vec::from_iter(values.iter().map(|value| *value == Reply::bulk("old")));
    let owned =
        Vec::from_iter(keys.iter().zip(&is_owned).filter(|(_, is_owned)| **is_owned).map(|(key, _)| key));
    check(&mut client, owned.iter().map(|key| (format!("DEL {key}"), Reply::Number(1))));
    force_tombstones_out(&nodes[5..], &format!("{{{}}}", owned[0]));

    nodes[5].signal("STOP");
    nodes[..5].iter().for_each(|node| node.signal("CONT"));
    // A resumed node may still count `f` as connected, and would admit it again after its removal.
    wait_all_list(&nodes[..5], &["a healthy", "b healthy", "c healthy", "d healthy", "e healthy", "f down"]);
    wait_settled(&nodes[..5]);
    nodes.remove(4).kill();
    wait_settled(&nodes[..4]);
    nodes[4].signal("CONT");
    wait_settled(&nodes);
    let mut client = nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL");
    wait_for("exactly the deleted keys are gone", RETURN_LIMIT, || {
        let values = client.say_all(&Vec::from_iter(keys.iter().map(|key| format!("GET {key}"))));
        let expected = |is_deleted: bool| if is_deleted { Reply::Nil } else { Reply::bulk("old") };
        let replies = keys.iter().zip(&values).zip(&is_owned);
        let wrong =
            Vec::from_iter(replies.filter(|((_, value), is_deleted)| **value != expected(**is_deleted)));
        wrong.first().map_or(Ok(()), |first| Err(format!("{} wrong replies, first {first:?}", wrong.len())))
    });
}
