//! Tests of the terms that two nodes must agree on before comparing, and of the owner tables that they
//! exchange.

use super::*;
use crate::cluster::placement::RingEpoch;
use crate::cluster::placement::testing::LINEAGE;
use crate::protocols::anti_entropy::messages::Terms;

/// Returns two equal nodes that have exchanged their owner tables.
fn acquainted_and_idle() -> (Arc<Replica>, Arc<Replica>) {
    let (a, b) = acquainted_pair();
    assert_eq!(run_to(&a, &b, true).round_trips, 1);
    (a, b)
}

/// Runs a session and returns whether an owner table was sent in the root request, its reply and the last
/// request.
fn tables(a: &Replica, b: &Replica) -> [bool; 3] {
    let mut tables = [false; 3];
    run_with(a, b, true, |request, reply| match (request, reply) {
        (SyncRequest::Root { terms, .. }, SyncReply::Root { repeated, .. }) => {
            tables[0] = matches!(terms, Terms::Full { .. });
            tables[1] = repeated.is_some();
        }
        (SyncRequest::Done { owners, .. }, _) => tables[2] = !owners.rows.is_empty(),
        _ => {}
    });
    tables
}

#[test]
fn idle_session_sends_no_owner_tables() {
    let (a, b) = acquainted_and_idle();
    assert_eq!(tables(&a, &b), [false; 3]);
    let (report, bytes) = run(&a, &b);
    assert!(report.round_trips == 1 && report.shown && bytes <= 64, "{bytes} bytes");
}

#[test]
fn owner_tables_are_exchanged_while_a_tombstone_waits() {
    let (a, b) = acquainted_and_idle();
    a.engine().delete(b"k").expect("serves");
    run_to(&a, &b, false);
    assert_eq!(tables(&a, &b), [true, true, false]);
    // Only b still has the tombstone. Node a learns that from the reply, and sends its table in the last
    // request.
    a.remover().remove_dead_without_members();
    assert_eq!(tables(&a, &b), [false, true, true]);
    assert_eq!(tables(&b, &a), [true, true, false]);
}

#[test]
fn missed_flush_is_applied_before_the_comparison() {
    for begun_by_who_missed_it in [true, false] {
        let (a, b) = acquainted_and_idle();
        b.engine().flush().expect("serves");
        let (from, to) = if begun_by_who_missed_it { (&a, &b) } else { (&b, &a) };
        let report = run_to(from, to, true);
        assert_eq!(Report { shown: true, round_trips: 2, ..Report::default() }, report);
        assert_eq!((a.store.flushed(), a.store.len()), (b.store.flushed(), 0));
    }
}

#[test]
fn session_aborts_if_configurations_differ() {
    let (a, b) = acquainted_and_idle();
    let begin = || {
        let mut session = SyncSession::new(b.node.clone(), actor(&b), 1, true);
        let (number, _) = next(&mut session, &a).expect("a root");
        (session, number)
    };
    let terms = |common| SyncReply::Terms { clock: Hlc::ZERO, flushed: Stamp::ZERO, common };
    let by = Some((LINEAGE, RingEpoch::FIRST));
    let (mut session, number) = begin();
    let others = terms(Common { by, ..Common::default() });
    assert!(session.handle_reply(&a, number, others, Instant::now()).is_err());
    // The peer may report that it has released its former slots, but only once per session.
    let (mut session, number) = begin();
    let released = terms(Common { answerer_has_released: true, ..Common::default() });
    assert_eq!(session.handle_reply(&a, number, released.clone(), Instant::now()), Ok(()));
    let Ok((number, SyncRequest::Root { terms: Terms::Full { common, .. }, .. })) = next(&mut session, &a)
    else {
        panic!("it begins again")
    };
    assert!(common.answerer_has_released);
    assert!(session.handle_reply(&a, number, released, Instant::now()).is_err());
}
