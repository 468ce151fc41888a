//! Tests of anti-entropy between nodes that evict.

use super::*;
use crate::replica::progress::evidence::{DirectAccess, OwnerView};
use crate::replica::progress::{Capacity, Confirmed, MayLack};

/// Returns a full node and a large node. The large node wrote all keys and knows that the full node has
/// confirmed them.
fn full_and_large() -> (Arc<Replica>, Arc<Replica>) {
    let (full, large) = (engine_within(1, WRITTEN_MS, 100_000), engine_at(2, WRITTEN_MS));
    (0..2_000).for_each(|key| set(&large, &format!("k{key}"), "value"));
    large.export().into_iter().for_each(|(key, entry)| _ = full.apply(&key, entry, JUST_SENT));
    confirm_all(&full, &large, MayLack::AnyKey);
    (full, large)
}

/// Lets `large` know that `full` has confirmed its writes, and has no room.
fn confirm_all(full: &Replica, large: &Replica, may_lack: MayLack) {
    large.store.note_evictions();
    let (clock, confirmations) = (large.clock.send_time(), &mut large.progress().owners().confirmations);
    confirmations.track(&[OwnerView { actor: actor(full), is_connected: true }], clock);
    confirmations.report(actor(large), &Confirmed([(actor(full), clock)].into()), clock);
    confirmations.note_repaired(actor(full), Hlc::from_bits(clock.bits() + 1));
    confirmations.set_capacity(actor(full), Capacity { is_limited: true, may_lack, is_full: true });
}

fn run_scoped(from: &Replica, to: &Replica, scope: SyncScope) -> Report {
    let mut session = SyncSession::new(to.node.clone(), actor(to), 99, false).with_scope(scope);
    loop {
        match next(&mut session, from) {
            Ok((number, request)) => {
                let reply = answer(to, from, request).expect("it makes sense");
                session.handle_reply(from, number, reply, Instant::now()).expect("it makes sense");
            }
            Err(report) => return report,
        }
    }
}

#[test]
fn repair_sends_a_full_node_only_unconfirmed_writes() {
    for begun_by_large in [true, false] {
        let (full, large) = full_and_large();
        set(&large, "unconfirmed", "value");
        let (from, to) = if begun_by_large { (&large, &full) } else { (&full, &large) };
        run_scoped(from, to, SyncScope::Full);
        assert_eq!(large.counters.sync_entries_sent.get(), 1, "begun by {}", from.node);
        assert_eq!(full.engine().get(b"unconfirmed"), Some("value".into()));
    }
}

#[test]
fn repair_sends_a_node_that_evicts_by_expiry_only_the_keys_without_one() {
    for begun_by_large in [true, false] {
        let (full, large) = (engine_within(1, WRITTEN_MS, 100_000), engine_at(2, WRITTEN_MS));
        for key in 0..2_000 {
            large
                .engine()
                .set_borrowed(format!("k{key}").as_bytes(), b"value", Some(2 * WRITTEN_MS))
                .unwrap();
        }
        set(&large, "persistent", "value");
        confirm_all(&full, &large, MayLack::ExpiringKeys);
        let (from, to) = if begun_by_large { (&large, &full) } else { (&full, &large) };

        run_scoped(from, to, SyncScope::Full);

        assert_eq!(large.counters.sync_entries_sent.get(), 1, "begun by {}", from.node);
        assert_eq!(full.engine().get(b"persistent"), Some("value".into()));
    }
}

#[test]
fn routine_session_that_is_not_due_compares_nothing() {
    let (full, large) = full_and_large();
    let report = run_scoped(&large, &full, SyncScope::Routine { compares: false });
    assert!(report.round_trips <= 2 && !report.shown, "{report:?}");
    assert_eq!((report.found, report.listed, report.sent, report.received), (0, 0, 0, 0));
}

/// Returns two nodes with 1,000 equal keys. Each has evicted 20 others, and the first has an old version of `changed`.
fn nearly_equal() -> [Arc<Replica>; 2] {
    let nodes = [1, 2].map(|number| engine_within(number, WRITTEN_MS, 10_000_000));
    (0..1_040).for_each(|key| set(&nodes[1], &format!("k{key}"), "value"));
    set(&nodes[1], "changed", "old");
    copy_all(&nodes[1], &nodes[0]);
    set(&nodes[1], "changed", "new");
    (0..40).for_each(|key| nodes[key % 2].store.drop_stale(format!("k{key}").as_bytes()));
    nodes
}

#[test]
fn routine_comparison_transfers_only_the_keys_that_both_nodes_hold() {
    for first in [0, 1] {
        let nodes = nearly_equal();

        let report = run_scoped(&nodes[first], &nodes[1 - first], SyncScope::Routine { compares: true });

        assert_eq!((report.found, report.listed, report.sent), (41, 0, 1));
        assert_eq!(nodes[0].engine().get(b"changed"), Some("new".into()));
        assert_eq!(nodes.each_ref().map(|node| node.store.len()), [1_021; 2]);
    }
}

#[test]
fn routine_comparison_fetches_the_keys_that_a_node_cannot_have_evicted() {
    let [unlimited, other] = engines();
    set(&other, "k", "v");
    run_scoped(&unlimited, &other, SyncScope::Routine { compares: true });
    assert_eq!(unlimited.engine().get(b"k"), Some("v".into()));
}

#[test]
fn routine_session_neither_fills_a_node_nor_shows_its_data() {
    for (scope, is_whole) in [(SyncScope::Full, true), (SyncScope::Routine { compares: true }, false)] {
        let [a, b] = engines();
        introduce(&a, &b);
        let is_shown = run_scoped(&a, &b, scope).shown;
        let has_pulled = !a.progress().pulled_until().is_empty();
        let is_filled = a.filling.lock().unfilled.is_empty();
        assert_eq!([is_shown, has_pulled, is_filled], [is_whole; 3], "{scope:?}");
    }
}

#[test]
fn write_that_replication_should_have_delivered_causes_a_repair_with_the_other_owners() {
    for (age_ms, needs_repair) in [(1_000, false), (3_000, true)] {
        let (here, there, third) =
            (engine_at(1, WRITTEN_MS + age_ms), engine_at(2, WRITTEN_MS), ActorId::new(3));
        let [met, repaired] = [1, 2].map(Hlc::from_bits);
        here.progress().owners().confirmations.track(&[OwnerView { actor: third, is_connected: true }], met);
        here.progress().handle_repaired(third, repaired);
        set(&there, "k", "v");
        merge(&here, EntrySender { actor: actor(&there), read: Hlc::MAX }, there.export().into_iter());
        assert_eq!(here.progress().needs_repair(third), needs_repair);
    }
}

/// The held collection may have been rebuilt after an eviction, so that other owners have only a fragment.
#[test]
fn collection_that_sync_extends_is_passed_on_where_keys_are_evicted() {
    for case in 0..8 {
        let [evicts, is_held, is_filled] = [1, 2, 4].map(|bit| case & bit != 0);
        let [here, there, third] = engines();
        there.engine().add_members("set", 0..1);
        if is_held {
            copy_all(&there, &here);
        }
        if evicts {
            here.store.note_evictions();
        }
        if is_filled {
            here.filling.lock().finish();
        }
        there.engine().add_members("set", 1..2);
        here.fanout.queue(&third.node);
        let sender = EntrySender { actor: actor(&there), read: Hlc::MAX };
        assert_eq!(merge(&here, sender, there.export().into_iter()).changed, 1, "case {case}");
        assert_eq!(here.fanout.holds(b"set"), evicts && is_held && is_filled, "case {case}");
    }
}

/// No session may compare the versions again, because an eviction can come first.
#[test]
fn merge_across_epochs_is_passed_on_before_the_first_eviction() {
    for (is_limited, is_peer_limited) in [(false, false), (true, false), (false, true)] {
        let here =
            if is_limited { engine_within(1, WRITTEN_MS, 10_000_000) } else { engine_at(1, WRITTEN_MS) };
        let there = engine_at(2, WRITTEN_MS + 100);
        set(&here, "set", "value");
        there.engine().add_members("set", 0..1);
        {
            let (clock, confirmations) =
                (here.clock.send_time(), &mut here.progress().owners().confirmations);
            confirmations.track(&[OwnerView { actor: actor(&there), is_connected: true }], clock);
            let capacity = Capacity { is_limited: is_peer_limited, ..Capacity::default() };
            confirmations.set_capacity(actor(&there), capacity);
        }
        here.fanout.queue(&there.node);
        let sender = EntrySender { actor: actor(&there), read: Hlc::MAX };
        assert_eq!(merge(&here, sender, there.export().into_iter()).changed, 1);
        assert_eq!(here.fanout.holds(b"set"), is_limited || is_peer_limited);
    }
}
