use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rumour_crdt::{Hlc, Stamp};
use rumour_transport::ClusterKey;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::archive::Folder;
use super::envelope::{Unreadable, open, seal};
use super::plan::{Next, RestoreBarrier, assign, latest, predecessor, readings};
use super::protocol::{Located, Predecessor, State};
use super::{Manifest, NodeShare, PartFile, SnapshotId, SnapshotReason};
use crate::cluster::placement::testing::{LINEAGE, founded, members, name};
use crate::cluster::placement::{Owners, Replicas};
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;

#[test]
fn truncated_or_corrupted_file_is_rejected() {
    for key in [None, Some(&ClusterKey::from_bytes([1; 32]))] {
        let file = seal(&"what it holds", key).unwrap();
        assert_eq!(open(&file, key), Ok("what it holds".to_owned()));
        for at in 0..file.len() {
            assert_eq!(open::<String>(&file[..at], key), Err(Unreadable::Damaged));
            let mut flipped = file.to_vec();
            flipped[at] ^= 2;
            let expected = if at == 8 { Unreadable::Version(3) } else { Unreadable::Damaged };
            assert_eq!(open::<String>(&flipped, key), Err(expected));
        }
    }
}

#[test]
fn stated_length_must_be_possible_for_the_size_of_the_file() {
    let uniform = "0".repeat(4 << 20);
    let mut file = seal(&uniform, None).unwrap().to_vec();
    assert!(open(&file, None) == Ok(uniform));
    file.truncate(file.len() - size_of::<u64>());
    file[10..14].copy_from_slice(&(u32::MAX - 1).to_le_bytes());
    file.extend(xxh3_64(&file).to_le_bytes());
    assert_eq!(open::<String>(&file, None).err(), Some(Unreadable::Damaged));
}

#[test]
fn encrypted_file_hides_contents_and_needs_its_key() {
    let [key, other] = [1, 2].map(|byte| ClusterKey::from_bytes([byte; 32]));
    let shows = |file: &[u8]| file.windows(6).any(|bytes| bytes == b"secret");
    let file = seal(&"secret", Some(&key)).unwrap();
    assert!(!shows(&file) && shows(&seal(&"secret", None).unwrap()));
    assert_ne!(file, seal(&"secret", Some(&key)).unwrap());
    assert_eq!(open::<String>(&file, None), Err(Unreadable::NoKey));
    assert_eq!(open::<String>(&file, Some(&other)), Err(Unreadable::WrongKey));
}

#[test]
fn assignment_needs_half_of_owners_or_all_live_ones() {
    let owners = Owners::of(&founded(Replicas::All, members(1..=3)));
    let written = |offering: &[u64], dead: &[u64], is_shared| {
        let offers = offering.iter().map(|node| (*node, SlotSet::all())).collect();
        let assigned = assign(&owners, &offers, &BTreeSet::from_iter(dead.iter().copied()), is_shared);
        assigned.ok().map(|assigned| assigned.values().map(SlotSet::len).collect::<Vec<_>>())
    };
    assert_eq!(written(&[1, 2], &[], true), Some(vec![SLOTS, 0]));
    assert_eq!(written(&[1, 2], &[], false), Some(vec![SLOTS; 2]));
    assert_eq!(written(&[1], &[], true), None);
    assert_eq!(written(&[1], &[2], true), None, "the other two may have been a quorum");
    assert_eq!(written(&[1], &[2, 3], true), Some(vec![SLOTS]));
}

fn manifest(number: u64, until_ms: u64) -> Manifest {
    let portion = NodeShare {
        writer: name(1),
        slots: SlotSet::all(),
        keys: 0,
        until: Hlc::from_parts(until_ms, 0),
        flushed: Stamp::ZERO,
        files: Vec::new(),
    };
    Manifest {
        id: SnapshotId { number, round: 0 },
        cluster: String::new(),
        origin: 1,
        began_ms: 0,
        took_ms: 0,
        members: (1..=3).map(|node| (name(node), None)).collect(),
        is_shared: true,
        portions: vec![portion],
    }
}

#[test]
fn the_latest_snapshot_is_loaded_whatever_its_number() {
    let waits =
        |node, number, until_ms| (name(node), State::Waits(Some(Box::new(manifest(number, until_ms)))));
    assert_eq!(latest(&BTreeMap::from([waits(1, 7, 2_000), waits(2, 9, 1_000)])), Some(&manifest(7, 2_000)));
}

#[test]
fn snapshots_of_different_origins_need_operator_choice() {
    let of_new_disk = Manifest { origin: 2, members: vec![(name(1), None)], ..manifest(1, 2_000) };
    let waits = |node, manifest| (name(node), State::Waits(Some(Box::new(manifest))));
    let states = BTreeMap::from([waits(1, of_new_disk), waits(2, manifest(57, 1_000))]);
    let next = RestoreBarrier::default().next(&name(1), &states, Instant::now());
    assert!(matches!(&next, Next::Wait(reason) if reason.contains("57 and 1")), "{next:?}");
}

#[test]
fn node_does_not_start_empty_beside_running_cluster() {
    let lives = State::Lives { lineage: LINEAGE, origin: None };
    let states = BTreeMap::from([(name(1), State::Waits(None)), (name(2), lives)]);
    assert!(matches!(RestoreBarrier::default().next(&name(1), &states, Instant::now()), Next::Wait(_)));
}

#[test]
fn first_node_of_majority_leads_after_grace_period() {
    let manifest = manifest(7, 0);
    let (mut gathering, began) = (RestoreBarrier::default(), Instant::now());
    let mut states = BTreeMap::from([(name(1), State::Waits(None))]);
    assert_eq!(gathering.next(&name(1), &states, began), Next::StartEmpty);
    let mut leads_with = |node, state, seconds| {
        states.insert(name(node), state);
        let now = began + Duration::from_secs(seconds);
        assert!(matches!(gathering.next(&name(2), &states, now), Next::Wait(_)));
        gathering.next(&name(1), &states, now) == Next::Lead(&manifest)
    };
    assert!(!leads_with(9, State::Waits(Some(Box::new(manifest.clone()))), 0));
    assert!(!leads_with(2, State::Apart, 100), "a stranger makes no majority");
    assert!(!leads_with(2, State::Waits(None), 200));
    assert!(leads_with(2, State::Waits(None), 210));
    assert!(!leads_with(3, State::Undecided, 300));
}

/// Returns a snapshot that three nodes wrote at a stop.
fn at_stop(is_shared: bool) -> Manifest {
    let base = manifest(7, 0);
    let file = PartFile { number: 0, slots: Some((0, 9)), bytes: 0, checksum: 0 };
    let portion = |node| NodeShare { writer: name(node), files: vec![file], ..base.portions[0].clone() };
    let portions = (1..=3).map(portion).collect();
    Manifest {
        id: SnapshotId { number: 7, round: SnapshotReason::Stop.round(0) },
        is_shared,
        portions,
        ..base
    }
}

/// Returns the seconds after which these nodes load the snapshot, if they accept a loss after 120 s.
fn seconds_to_load(barrier: &mut RestoreBarrier, manifest: &Manifest, nodes: &[u64]) -> Option<u64> {
    barrier.accept_loss_after = Some(Duration::from_secs(120));
    let states =
        nodes.iter().map(|node| (name(*node), State::Waits(Some(Box::new(manifest.clone()))))).collect();
    let began = Instant::now();
    (0..300).find(|seconds| {
        barrier.next(&name(nodes[0]), &states, began + Duration::from_secs(*seconds)) == Next::Lead(manifest)
    })
}

#[test]
fn start_waits_as_long_as_absent_nodes_may_have_later_data() {
    for (is_shared, is_final, nodes, seconds) in [
        (false, false, &[1, 2, 3][..], Some(0)),
        (false, false, &[1, 2], Some(120)),
        (false, true, &[1], None),
        (true, false, &[1, 2], Some(10)),
        (true, false, &[4, 5, 6], None),
        (true, true, &[4, 5, 6], Some(2)),
        (true, true, &[4], Some(10)),
        (true, true, &[1], Some(120)),
    ] {
        let manifest = at_stop(is_shared);
        let mut barrier = RestoreBarrier::default();
        barrier.final_snapshot = is_final.then_some(manifest.id);
        assert_eq!(
            seconds_to_load(&mut barrier, &manifest, nodes),
            seconds,
            "{is_shared} {is_final} {nodes:?}"
        );
    }
}

#[test]
fn forgotten_nodes_are_not_awaited() {
    let mut barrier = RestoreBarrier::default();
    assert_eq!(seconds_to_load(&mut barrier, &at_stop(false), &[1]), None);
    assert_eq!([2, 3, 4].map(|node| barrier.forget(&name(node))), [true, true, false]);
    assert_eq!(seconds_to_load(&mut barrier, &at_stop(false), &[1]), Some(0));
}

#[test]
fn snapshot_of_a_stopping_node_rules_out_earlier_ones_and_an_empty_start() {
    let mut barrier = RestoreBarrier::default();
    barrier.handle_report(&name(9), 2_000);
    let empty = BTreeMap::from([(name(1), State::Waits(None))]);
    assert!(matches!(barrier.next(&name(1), &empty, Instant::now()), Next::Wait(_)));
    assert_eq!(seconds_to_load(&mut barrier, &manifest(7, 1_000), &[1, 2, 3]), None);
    assert_eq!(seconds_to_load(&mut barrier, &manifest(8, 2_000), &[1, 2, 3]), Some(0));
}

#[test]
fn superseded_snapshot_of_a_stopping_node_is_not_awaited() {
    let mut barrier = RestoreBarrier::default();
    barrier.handle_report(&name(3), 2_000);
    barrier.handle_superseded(1_500);
    assert_eq!(seconds_to_load(&mut barrier, &manifest(7, 1_000), &[1, 2, 3]), None);
    barrier.handle_superseded(2_000);
    assert_eq!(seconds_to_load(&mut barrier, &manifest(7, 1_000), &[1, 2, 3]), Some(0));
}

#[test]
fn all_nodes_load_a_slot_from_the_same_writer() {
    let holders = (1..=3).map(|node| (name(node), BTreeSet::from([node]))).collect();
    let located = Located { manifest: at_stop(false), holders };
    for me in 1..=3 {
        let readings = readings(&located, &SlotSet::all(), me).unwrap();
        assert_eq!(Vec::from_iter(readings.into_iter().map(|reading| reading.writer)), [name(1)]);
    }
}

#[test]
fn new_names_replace_the_writers_of_a_final_snapshot() {
    let manifest = at_stop(false);
    let earlier = SnapshotId { number: 6, ..manifest.id };
    for (snapshot, is_final, writers, seconds) in [
        (manifest.id, true, &[1, 2, 3][..], Some(2)),
        (manifest.id, true, &[1, 2], Some(120)),
        (manifest.id, true, &[1, 1, 1], None),
        (manifest.id, false, &[1, 2, 3], None),
        (earlier, true, &[1, 2, 3], None),
    ] {
        let mut barrier = RestoreBarrier::default();
        barrier.predecessors.extend(writers.iter().map(|node| Predecessor {
            node: name(*node),
            snapshot,
            is_final,
        }));
        assert_eq!(
            seconds_to_load(&mut barrier, &manifest, &[4, 5, 6]),
            seconds,
            "{snapshot} {is_final} {writers:?}"
        );
    }
}

#[test]
fn leader_without_the_snapshot_of_a_lone_node_relies_on_the_marker_of_its_holder() {
    let last = Manifest { members: vec![(name(1), None)], ..manifest(7, 2_000) };
    for (own, is_final, leads) in [
        (Some(manifest(6, 1_000)), true, true),
        (None, true, true),
        (None, false, false),
        (Some(last.clone()), true, false),
    ] {
        let states = BTreeMap::from([
            (name(4), State::Waits(own.map(Box::new))),
            (name(5), State::Waits(Some(Box::new(last.clone())))),
        ]);
        let mut barrier = RestoreBarrier::default();
        barrier.predecessors.push(Predecessor { node: name(1), snapshot: last.id, is_final });
        let began = Instant::now();
        assert!(matches!(barrier.next(&name(4), &states, began), Next::Wait(_)));
        let next = barrier.next(&name(4), &states, began + Duration::from_secs(2));
        assert_eq!(next == Next::Lead(&last), leads, "{next:?}");
    }
}

#[test]
fn locations_count_without_the_final_manifest_or_marker() {
    let manifest = at_stop(false);
    let mut barrier = RestoreBarrier::default();
    for (node, number, is_final) in [(1, 7, true), (2, 7, false), (3, 6, false)] {
        let snapshot = SnapshotId { number, ..manifest.id };
        barrier.predecessors.push(Predecessor { node: name(node), snapshot, is_final });
    }
    assert_eq!(seconds_to_load(&mut barrier, &manifest, &[4, 5, 6]), Some(2));
}

#[test]
fn location_belongs_to_its_last_sole_writer() {
    let id = |number| SnapshotId { number, round: 0 };
    let folder = |writers: &[u64]| Folder {
        has_manifest: true,
        writers: writers.iter().map(|node| name(*node)).collect(),
        ..Folder::default()
    };
    for (writers, owner) in [(&[2][..], Some(2)), (&[], Some(1)), (&[1, 2], None)] {
        let folders = BTreeMap::from([(id(6), folder(&[1])), (id(7), folder(writers))]);
        let expected = owner.map(|node| Predecessor { node: name(node), snapshot: id(7), is_final: false });
        assert_eq!(predecessor(&folders), expected);
    }
}
