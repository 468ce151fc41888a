//! Tests of anti-entropy between nodes that evict.

use super::*;
use crate::cluster::slot::SLOTS;
use crate::progress::evidence::{DirectAccess, OwnerView};
use crate::progress::{Capacity, Confirmed};

/// Returns a full node and a large node. The large node wrote all keys and knows that the full node has
/// confirmed them.
fn full_and_large() -> (Arc<Replica>, Arc<Replica>) {
    let (full, large) = (engine_within(1, WRITTEN_MS, 100_000), engine_at(2, WRITTEN_MS));
    (0..2_000).for_each(|key| set(&large, &format!("k{key}"), "value"));
    large.export().into_iter().for_each(|(key, entry)| _ = full.apply(&key, entry, JUST_SENT));
    large.store.note_evictions();
    let (clock, confirmations) = (large.clock.send_time(), &mut large.progress().owners().confirmations);
    confirmations.track(&[OwnerView { actor: actor(&full), is_connected: true }], clock);
    confirmations.report(actor(&large), &Confirmed([(actor(&full), clock)].into()), clock);
    confirmations.note_repaired(actor(&full), Hlc::from_bits(clock.bits() + 1));
    confirmations.set_capacity(actor(&full), Capacity { is_limited: true, may_lack: true, is_full: true });
    (full.clone(), large.clone())
}

fn run_scoped(from: &Replica, to: &Replica, scope: SyncScope) -> Report {
    let mut session = SyncSession::new(to.node.clone(), actor(to), 99, false).with_scope(scope);
    loop {
        match next(&mut session, from) {
            Ok((number, request)) => {
                let reply = answer(to, from, request).expect("it makes sense");
                session.reply(from, number, reply, Instant::now()).expect("it makes sense");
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
        run_scoped(from, to, SyncScope::List);
        assert_eq!(large.counters.sync_entries_sent.get(), 1, "begun by {}", from.node);
        assert_eq!(full.engine().get(b"unconfirmed"), Some("value".into()));
    }
}

#[test]
fn routine_session_of_idle_nodes_lists_nothing() {
    let (full, large) = full_and_large();
    let report = run_scoped(&large, &full, SyncScope::Routine(None));
    assert!(report.round_trips <= 2 && !report.shown, "{report:?}");
    assert_eq!((report.listed, report.sent, report.received), (0, 0, 0));
    assert_eq!(run_scoped(&large, &full, SyncScope::Routine(Some(3))).listed, 64);
}

#[test]
fn routine_sessions_list_the_groups_of_slots_in_turn() {
    let own_turn = usize::from(slot_of(b"k")) / 64;
    for (turn, sent) in [(own_turn, 1), (own_turn + 1, 0), (own_turn + SLOTS / 64, 1)] {
        let [a, b] = engines();
        set(&a, "k", "v");
        assert_eq!(run_scoped(&a, &b, SyncScope::Routine(Some(turn))).sent, sent, "turn {turn}");
    }
}

#[test]
fn routine_session_neither_fills_a_node_nor_shows_its_data() {
    for (scope, is_whole) in
        [(SyncScope::Compare, true), (SyncScope::List, true), (SyncScope::Routine(Some(0)), false)]
    {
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
