use super::*;
use crate::cluster::lock_group::command::{Acquire, Answer, Commit, Expiry, Name, Query, Write};
use crate::cluster::placement::Quiet;

const LEASE_MS: u64 = 1_000;

/// A state with one session. It is rebuilt from its image before each batch, which tests the indexes.
struct Table {
    state: State,
    sequence: u64,
    stamp: LeaderStamp,
    now_ms: u64,
}

impl Table {
    fn new(origin: Origin) -> Self {
        let mut state = State::default();
        state.begin(origin);
        state.open(1, &"a".parse().unwrap(), 0);
        Self { state, sequence: 0, stamp: LeaderStamp::default(), now_ms: 0 }
    }

    fn empty() -> Self {
        Self::new(Origin::Founded(Quiet::default()))
    }

    fn command(&self, operation: Operation) -> Command {
        Command::Batch(
            self.stamp,
            Batch { node: 1, session: 1, sequence: self.sequence, operations: vec![operation] },
        )
    }

    fn run(&mut self, operation: Operation) -> Outcome {
        self.state = State::from_image(&self.state.image(self.now_ms).unwrap(), self.now_ms).unwrap();
        self.sequence += 1;
        match self.state.apply(&self.command(operation), self.now_ms) {
            Applied::Outcomes(mut outcomes) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// The claim's number is also its owner's, unless it is above 100: claim 101 belongs to owner 1.
    fn write(&mut self, claim: u64, key: &'static str) -> Outcome {
        self.run(Operation::Acquire(claim, request(claim, key)))
    }

    fn read(&mut self, claim: u64, key: &'static str) -> Outcome {
        self.run(Operation::Acquire(claim, Acquire { is_shared: true, ..request(claim, key) }))
    }

    fn holders(&self) -> Vec<u64> {
        self.state
            .locks
            .claims
            .iter()
            .filter(|(_, claim)| claim.token.is_some())
            .map(|(id, _)| id.1)
            .collect()
    }

    fn set(&mut self, key: &str, value: Bytes, expiry: Expiry) -> Outcome {
        let writes = vec![(key.to_owned().into(), Write::Set(value, expiry))];
        self.run(Operation::Commit(Commit { writes, ..Commit::default() }))
    }

    fn expire(&mut self, leases: Vec<(Leased, u64)>) {
        self.state.apply(&Command::Expire { leases, now_us: 0 }, self.now_ms);
    }
}

fn request(claim: u64, key: &'static str) -> Acquire {
    let (name, owner) = (Name { is_election: false, key: key.into() }, claim % 100);
    Acquire {
        name,
        owner,
        is_shared: false,
        lease_ms: LEASE_MS,
        may_wait: true,
        info: Bytes::new(),
        quarantine_ms: 0,
    }
}

#[test]
fn readers_queue_behind_writers_and_are_served_together() {
    let mut table = Table::empty();
    assert!(matches!(table.read(1, "a"), Outcome::Held(_)));
    assert_eq!(
        [table.write(2, "a"), table.read(3, "a"), table.read(4, "a"), table.write(5, "a")],
        [const { Outcome::Waiting }; 4]
    );
    let mut tokens = Vec::new();
    for (released, holders) in [(1, vec![2]), (2, vec![3, 4]), (3, vec![4]), (4, vec![5]), (5, vec![])] {
        table.run(Operation::Release(released));
        assert_eq!(table.holders(), holders);
        tokens.extend(table.state.grants(1, tokens.last().map_or(0, |(_, token)| *token)));
    }
    assert_eq!(Vec::from_iter(tokens.iter().map(|(claim, _)| *claim)), [2, 3, 4, 5]);
    assert_eq!((table.state.bytes, table.state.locks.by_name.len(), table.state.next_due_ms()), (0, 0, None));
}

#[test]
fn reentry_keeps_its_token_and_an_upgrade_is_refused() {
    let mut table = Table::empty();
    let held = table.write(1, "a");
    assert_eq!(table.write(2, "a"), Outcome::Waiting);
    assert_eq!([table.write(101, "a"), table.read(201, "a")], [held.clone(), held]);
    table.run(Operation::Release(1));
    table.run(Operation::Release(101));
    assert_eq!((table.write(301, "a"), table.holders()), (Outcome::Upgrade, vec![201]));
}

#[test]
fn deadlock_names_its_cycle() {
    let mut table = Table::empty();
    table.write(1, "a");
    table.read(2, "b");
    table.write(3, "c");
    // Owner 1 could share b, but waits behind the writer 4.
    assert_eq!(
        [table.write(4, "b"), table.read(101, "b"), table.write(102, "c")],
        [const { Outcome::Waiting }; 3]
    );
    assert_eq!(table.write(202, "a"), Outcome::OwnerWaits);
    assert_eq!(table.write(103, "a"), Outcome::Deadlock(vec!["a".into(), "b".into(), "c".into()]));
    assert_eq!(table.write(5, "a"), Outcome::Waiting);
}

#[test]
fn renewal_wins_against_the_expiry_of_the_lease_before_it() {
    let mut table = Table::empty();
    table.write(1, "a");
    assert_eq!(table.state.due_leases(1_030), []);
    table.now_ms = 1_032;
    let due = table.state.due_leases(table.now_ms);
    assert!(matches!(table.run(Operation::Renew(1)), Outcome::Held(_)) && due.len() == 1);
    table.expire(due);
    assert_eq!(table.holders(), [1]);
    table.expire(table.state.due_leases(3_000));
    assert_eq!(table.run(Operation::Renew(1)), Outcome::Gone);
}

#[test]
fn batch_takes_effect_once_and_only_in_its_session() {
    let mut table = Table::empty();
    let committed = table.set("k", "1".into(), Expiry::Never);
    let again = table.command(Operation::Commit(Commit::default()));
    assert_eq!(table.state.apply(&again, 0), Applied::Outcomes(vec![committed]));
    table.write(1, "a");
    assert_eq!(table.state.apply(&again, 0), Applied::Ignored);
    table.state.begin(Origin::Lost(None));
    table.state.open(1, &"a".parse().unwrap(), 0);
    assert_eq!(table.state.apply(&again, 0), Applied::NoSession);
    assert_eq!((table.holders(), table.state.keys.len()), (vec![], 1));
}

#[test]
fn quarantine_spares_locks_only_in_a_new_cluster_with_all_nodes() {
    let refused = Outcome::Quarantine { remaining_ms: 400 };
    let new = Origin::Founded(Quiet { ms: 0, has_no_guards: true });
    for (origin, has_all_nodes, is_spared) in [
        (new, true, true),
        (new, false, false),
        (Origin::Founded(Quiet::default()), true, false),
        (Origin::Lost(None), true, false),
    ] {
        let mut table = Table::new(origin);
        table.stamp = LeaderStamp { now_us: 0, quiet_ms: 100, has_all_nodes };
        let outcome = table.run(Operation::Acquire(1, Acquire { quarantine_ms: 500, ..request(1, "a") }));
        assert_eq!(outcome != refused, is_spared, "{origin:?}");
        assert_eq!(table.run(Operation::Commit(Commit { quarantine_ms: 500, ..Commit::default() })), refused);
    }
}

#[test]
fn key_keeps_its_expiry_and_a_deletion_changes_its_version() {
    let mut table = Table::empty();
    let missing = table.state.version(b"k");
    table.set("k", "1".into(), Expiry::AfterMs(LEASE_MS));
    table.now_ms = 515;
    table.set("k", "2".into(), Expiry::Keep);
    let Answer::Keys(keys) = table.state.answer(&Query::Keys(vec!["k".into()]), 515) else {
        panic!("no keys")
    };
    assert_eq!(keys[0].ttl_ms, Some(500));
    table.expire(table.state.due_leases(1_032));
    let stale = Commit { expected: vec![("k".into(), missing)], ..Commit::default() };
    assert_eq!((table.run(Operation::Commit(stale)), table.state.bytes), (Outcome::Conflict, 0));
}

#[test]
fn full_table_refuses_growth_only() {
    let mut table = Table::empty();
    let value = Bytes::from(vec![0; (1 << 20) - 258]);
    let write = |at| (format!("{at:02}").into(), Write::Set(value.clone(), Expiry::Never));
    table.run(Operation::Commit(Commit { writes: (0..64).map(write).collect(), ..Commit::default() }));
    assert_eq!(
        [table.write(1, "a"), table.set("k", "".into(), Expiry::Never)],
        [Outcome::Full, Outcome::Full]
    );
    assert!(matches!(table.set("00", "".into(), Expiry::Never), Outcome::Committed { .. }));
    assert!(matches!(table.write(1, "a"), Outcome::Held(_)));
}

/// Returns a voter that has applied a claim and a key with an expiry at this time.
fn with_leases_at(now_ms: u64) -> Table {
    let mut table = Table { now_ms, ..Table::empty() };
    table.write(1, "a");
    table.set("k", "1".into(), Expiry::AfterMs(LEASE_MS));
    table
}

#[test]
fn late_voter_learns_the_remaining_time_once() {
    let (mut early, mut late) = (with_leases_at(0).state, with_leases_at(600).state);
    let range = late.uncompared().unwrap();
    early.timers.set_quiet(5_000);
    early.adopt(&late.readings(range, 700), 700);
    late.adopt(&early.readings(range, 700), 700);
    assert_eq!((early.next_due_ms(), late.next_due_ms()), (Some(1_032), Some(1_033)));
    assert_eq!((late.due_leases(1_033).len(), late.quiet_ms(700)), (2, 5_699));
    late.mark_compared(range);
    assert_eq!(late.uncompared(), None);
}

#[test]
fn old_answer_does_not_shorten_a_renewed_lease() {
    let (early, mut late) = (with_leases_at(0).state, with_leases_at(600));
    let range = late.state.uncompared().unwrap();
    late.run(Operation::Renew(1));
    late.set("k", "2".into(), Expiry::AfterMs(LEASE_MS));
    late.state.adopt(&early.readings(range, 600), 600);
    assert_eq!(late.state.next_due_ms(), Some(1_632));
}
