//! Snapshot tests of session costs. The figures are derived from the messages, so they reveal efficiency
//! regressions.

use super::*;
use crate::replica::progress::evidence::DirectAccess;

/// Returns two copies of `filled`. The second has new values for the given keys.
fn differing(filled: &Arc<Replica>, keys: impl Iterator<Item = usize>) -> [Arc<Replica>; 2] {
    let changing = later(filled, 2);
    keys.for_each(|key| set(&changing, &format!("key{key}"), "other"));
    [later(filled, 3), later(&changing, 4)]
}

/// Runs a session between two nodes that have met, and describes its cost.
fn cost(a: &Arc<Replica>, b: &Arc<Replica>) -> String {
    let mut for_entries = 0;
    let mut count = |entries: &[(Bytes, Entry)]| {
        for_entries +=
            entries.iter().map(|entry| codec::encode(entry).expect("encodes").len()).sum::<usize>();
    };
    let (report, bytes) = run_with(a, b, true, |request, reply| {
        if let (SyncRequest::Exchange { entries, .. }, SyncReply::Exchange { entries: back, .. }) =
            (request, reply)
        {
            count(entries);
            count(back);
        }
    });
    let Report { sent, received, round_trips, .. } = report;
    let beside = bytes - for_entries;
    format!("{round_trips} requests, {sent} entries sent, {received} received, {beside} bytes beside them")
}

/// Returns the session costs for 0, 1, 10 and 1,000 changed keys, and for filling an empty node.
fn costs(keys: usize) -> [String; 5] {
    let filled = engine_at(1, WRITTEN_MS);
    let engine = filled.engine();
    (0..keys).for_each(|key| engine.set_plain(format!("key{key}"), "value"));
    let [none, one, ten, many] = [0, 1, 10, 1_000].map(|changed: usize| {
        let pair = differing(&filled, (0..keys).step_by(keys / changed.max(1)).take(changed));
        for node in &pair {
            node.progress().publish_table(filled.store.actor(), Instant::now(), Hlc::ZERO);
        }
        let [a, b] = pair;
        cost(&a, &b)
    });
    [none, one, ten, many, cost(&engine_at(5, WRITTEN_MS + 60_000), &later(&filled, 3))]
}

/// Time is paused because versions depend on it, and the cost of a session depends on the versions.
#[tokio::test(start_paused = true)]
async fn session_costs_match_the_snapshot() {
    let few = [
        "1 requests, 0 entries sent, 0 received, 64 bytes beside them",
        "4 requests, 1 entries sent, 1 received, 353 bytes beside them",
        "4 requests, 10 entries sent, 10 received, 894 bytes beside them",
        "4 requests, 1000 entries sent, 1000 received, 43143 bytes beside them",
        "6 requests, 0 entries sent, 10000 received, 335807 bytes beside them",
    ];
    assert_eq!(costs(10_000), few);
    if effort() > 1 {
        let many = [
            "1 requests, 0 entries sent, 0 received, 64 bytes beside them",
            "4 requests, 1 entries sent, 1 received, 353 bytes beside them",
            "4 requests, 10 entries sent, 10 received, 855 bytes beside them",
            "4 requests, 1000 entries sent, 1000 received, 41607 bytes beside them",
            "28 requests, 0 entries sent, 100000 received, 3326476 bytes beside them",
        ];
        assert_eq!(costs(100_000), many);
    }
}

/// Returns the bytes of a session without differences: normally, and when owner tables are exchanged.
fn idle_costs(nodes: u64) -> (usize, usize) {
    let first = engine_at(1, WRITTEN_MS);
    (0..100).for_each(|key| set(&first, &format!("key{key}"), "value"));
    // Large actor IDs give the encoded incarnations and clocks a realistic length.
    let all: Vec<_> = (1..=nodes).map(|node| later(&first, u64::MAX - node)).collect();
    for (at, node) in all.iter().enumerate() {
        let mut watermarks = node.progress().watermarks();
        let others = all.iter().enumerate().filter(|(other, _)| *other != at);
        others.for_each(|(_, node)| watermarks.met(&node.node, actor(node), Hlc::from_parts(WRITTEN_MS, 0)));
    }
    for node in &all {
        all.iter().filter(|other| other.node != node.node).for_each(|other| _ = run(node, other));
    }
    let usual = run(&all[0], &all[1]).1;
    // A waiting tombstone makes both nodes send their owner tables.
    all[..2].iter().for_each(|node| {
        node.store.modify(b"dead", WRITTEN_MS, |present, _| {
            *present = Some(Entry::tombstone(Stamp::ZERO, None));
        });
    });
    (usual, run(&all[0], &all[1]).1)
}

#[tokio::test(start_paused = true)]
async fn idle_session_costs_match_the_snapshot() {
    assert_eq!([3, 7].map(idle_costs), [(64, 347), (64, 691)]);
}
