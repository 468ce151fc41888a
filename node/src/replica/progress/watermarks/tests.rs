use super::*;
use crate::base::lite::new_incarnation;
use crate::cluster::placement::testing::name;

const PUBLISH_DELAY: Duration = Duration::from_secs(30);

/// A set of nodes that know each other.
struct Nodes {
    all: Vec<Watermarks>,
    now: Instant,
    clock_ms: u64,
}

fn actor(node: usize) -> ActorId {
    ActorId::new(node as u64 + 1)
}

impl Nodes {
    fn new(count: usize) -> Self {
        let mut nodes = Self { all: Vec::new(), now: Instant::now(), clock_ms: 1_000_000 };
        for node in 0..count {
            let mut fresh = Watermarks::new(name(node), actor(node), PUBLISH_DELAY);
            (0..count).filter(|other| *other != node).for_each(|other| {
                fresh.met(&name(other), actor(other), nodes.clock());
            });
            nodes.all.push(fresh);
        }
        nodes
    }

    fn clock(&self) -> Hlc {
        Hlc::from_parts(self.clock_ms, 0)
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.clock_ms += time.as_millis() as u64;
    }

    /// Simulates a successful sync session.
    fn sync(&mut self, a: usize, b: usize) {
        let (now, clock) = (self.now, self.clock());
        let sent_a = self.all[a].publish_table(actor(b), now, clock);
        let sent_b = self.all[b].publish_table(actor(a), now, clock);
        let ended_a = self.all[b].merge_table(&sent_a, clock);
        let ended_b = self.all[a].merge_table(&sent_b, clock);
        for (node, ended) in [(a, ended_a), (b, ended_b)] {
            self.all[node].merge_table(&OwnerTable { ended, ..OwnerTable::default() }, clock);
        }
        let (me_a, me_b) = (self.all[a].me, self.all[b].me);
        self.all[a].completed(me_b, clock, &sent_b.held);
        self.all[b].completed(me_a, clock, &sent_a.held);
    }

    /// Syncs every pair, with enough rounds and pauses for each node to learn the progress of all others.
    fn sync_all(&mut self, which: &[usize]) {
        for _ in 0..3 {
            for (at, a) in which.iter().enumerate() {
                for b in &which[at + 1..] {
                    self.sync(*a, *b);
                }
            }
            self.pass(PUBLISH_DELAY);
        }
    }

    fn agreed(&mut self, node: usize) -> Hlc {
        let (now, clock) = (self.now, self.clock());
        self.all[node].advance(now, clock)
    }
}

/// Returns a tombstone that `node` wrote at `ms`.
fn entry(ms: u64, node: usize) -> Entry {
    Entry::tombstone(Stamp { time: Hlc::from_parts(ms, 0), actor: actor(node), seq: 1 }, None)
}

#[test]
fn single_node_advances_at_once() {
    let mut alone = Watermarks::new(name(0), actor(0), PUBLISH_DELAY);
    let (now, clock) = (Instant::now(), Hlc::from_parts(5, 0));
    assert_eq!(alone.advance(now, clock), clock);
}

#[test]
fn watermark_advances_after_all_nodes_have_synced() {
    let mut nodes = Nodes::new(3);
    let before = nodes.clock();
    nodes.sync(0, 1);
    nodes.sync(1, 2);
    nodes.sync(0, 2);
    nodes.sync_all(&[0, 1, 2]);
    for node in 0..3 {
        assert!(nodes.agreed(node) >= before, "n{node}");
        assert!(nodes.agreed(node) < nodes.clock(), "n{node} cannot know the present");
    }
}

#[test]
fn watermark_waits_for_the_maximum_message_delay() {
    let mut nodes = Nodes::new(2);
    nodes.sync(0, 1);
    assert_eq!((nodes.agreed(0), nodes.agreed(1)), (Hlc::ZERO, Hlc::ZERO));
    nodes.pass(PUBLISH_DELAY - Duration::from_millis(1));
    nodes.sync(0, 1);
    assert_eq!(nodes.agreed(0), Hlc::ZERO);
    nodes.pass(Duration::from_millis(1));
    nodes.sync(0, 1);
    assert!(nodes.agreed(0) > Hlc::ZERO);
}

#[test]
fn unreachable_member_blocks_the_watermark_until_forgotten() {
    let mut nodes = Nodes::new(3);
    nodes.sync_all(&[0, 1, 2]);
    let before = nodes.clock();
    for marks in &mut nodes.all[..2] {
        marks.away(&name(2));
    }
    nodes.sync_all(&[0, 1]);
    nodes.sync_all(&[0, 1]);
    assert!(nodes.agreed(0) < before);
    let clock = nodes.clock();
    assert_eq!(nodes.all[0].lost(&name(1)), [], "n1 is within sight");
    let [lost] = nodes.all[0].lost(&name(2))[..] else { panic!("one start of n2 is away") };
    nodes.all[0].forget(lost, clock);
    nodes.sync_all(&[0, 1]);
    nodes.sync_all(&[0, 1]);
    assert!(nodes.agreed(0) > before);
    assert!(nodes.agreed(1) > before, "n1 was told");
}

#[test]
fn restarted_node_stalls_the_watermark_without_lowering_it() {
    let mut nodes = Nodes::new(3);
    nodes.sync_all(&[0, 1, 2]);
    let (before, crashed) = (nodes.agreed(0), nodes.clock());
    assert!(before > Hlc::ZERO);
    let reborn = ActorId::new(99);
    nodes.all[2] = Watermarks::new(name(2), reborn, PUBLISH_DELAY);
    for node in 0..2 {
        nodes.all[node].met(&name(2), reborn, crashed);
        nodes.all[2].met(&name(node), actor(node), crashed);
    }
    nodes.sync_all(&[0, 1]);
    assert_eq!(nodes.agreed(0), before, "the new start was not heard of");
    for _ in 0..3 {
        nodes.sync_all(&[0, 1, 2]);
    }
    assert!((0..3).all(|node| nodes.agreed(node) > crashed));
    assert!(nodes.all[0].has_seen(&entry(crashed.millis() + 1, 2)), "all that the dead one passed on");
}

#[test]
fn watermark_computed_without_an_owner_is_ignored() {
    let mut nodes = Nodes::new(3);
    let clock = nodes.clock();
    // Nodes 0 and 1 do not know node 2, which knows both.
    for (node, marks) in nodes.all[..2].iter_mut().enumerate() {
        *marks = Watermarks::new(name(node), actor(node), PUBLISH_DELAY);
        marks.met(&name(1 - node), actor(1 - node), clock);
    }
    nodes.sync_all(&[0, 1]);
    let (now, clock) = (nodes.now, nodes.clock());
    let sent = nodes.all[1].publish_table(actor(0), now, clock);
    nodes.all[2].merge_table(&sent, clock);
    nodes.all[2].completed(actor(0), clock, &[(actor(1), clock)]);
    nodes.pass(PUBLISH_DELAY);
    assert_eq!(nodes.agreed(2), Hlc::ZERO);
    // Once they learn of node 2, it holds back their watermarks.
    let before = nodes.agreed(0);
    let (now, clock) = (nodes.now, nodes.clock());
    let sent = nodes.all[2].publish_table(actor(0), now, clock);
    nodes.all[0].merge_table(&sent, clock);
    nodes.sync_all(&[0, 1]);
    assert_eq!(nodes.agreed(0), before);
    assert_eq!(nodes.all[1].watermark(clock), Hlc::ZERO, "it was told of n2 and holds nothing of it");
}

#[test]
fn fence_rejects_only_seen_and_collectable_entries() {
    let mut nodes = Nodes::new(2);
    let (clock, ms) = (nodes.clock(), nodes.clock_ms);
    let one = &mut nodes.all[0];
    one.completed(actor(1), clock, &[]);
    assert!(!one.is_collected(&entry(ms, 1), false), "nothing was removed yet");
    one.collecting(Hlc::from_parts(ms + 10, 0));
    assert!(one.is_collected(&entry(ms, 1), false));
    assert!(one.is_collected(&entry(ms + 10, 0), false), "it has seen what it wrote itself");
    assert!(!one.is_collected(&entry(ms + 1, 1), false), "that was never seen");
    assert!(!one.is_collected(&entry(ms, 7), false), "nor was that writer");
    one.completed(actor(1), clock, &[(actor(8), Hlc::from_parts(ms - 1, 0))]);
    one.agreed = Hlc::from_parts(ms, 0);
    assert!(one.is_collected(&entry(ms, 8), false), "a peer's progress with an ended writer is no obstacle");
    assert!(
        one.is_collected(&entry(ms, 7), false),
        "all owners know of it, and who wrote it had ended before this one began"
    );
    assert!(!one.is_collected(&entry(ms + 1, 7), false), "not all owners know of that");
    assert_eq!(one.forced(), Hlc::ZERO, "nothing is said to be gone in good times");
    one.record_forced_collection(Hlc::from_parts(ms + 20, 0));
    assert_eq!(one.forced(), Hlc::from_parts(ms + 20, 0));
    assert!(one.is_collected(&entry(ms + 20, 0), false));
}

#[test]
fn seen_writes_propagate_transitively_through_sessions() {
    let mut nodes = Nodes::new(3);
    let first = nodes.clock();
    nodes.sync(1, 2);
    nodes.pass(Duration::from_secs(1));
    nodes.sync(0, 1);
    assert!(nodes.all[0].has_seen(&entry(first.millis(), 2)));
}

#[test]
fn peer_cannot_retire_connected_owners_or_exhaust_memory() {
    let mut nodes = Nodes::new(2);
    let clock = nodes.clock();
    let row = |number: u64| OwnerRow {
        node: name(7),
        actor: ActorId::new(1000 + number),
        at: clock,
        watermark: Hlc::MAX,
        owners: 0,
    };
    let many = 3 * OWNERS_LIMIT as u64;
    let sent = OwnerTable {
        rows: (0..many).map(row).collect(),
        held: (0..many).map(|number| (ActorId::new(1000 + number), Hlc::MAX)).collect(),
        ended: (0..many).map(|number| ActorId::new(9000 + number)).chain([actor(0), actor(1)]).collect(),
    };
    let one = &mut nodes.all[0];
    for _ in 0..3 {
        one.merge_table(&sent, clock);
        one.completed(actor(1), clock, &sent.held);
    }
    assert!(one.owners.len() <= OWNERS_LIMIT && one.ended.len() <= OWNERS_LIMIT);
    assert!(one.held.len() <= HELD_LIMIT);
    assert!(one.owners.contains_key(&actor(1)));
}

/// Each start is a new incarnation, and past incarnations are remembered only up to a limit.
#[test]
fn watermark_advances_despite_many_past_incarnations() {
    let mut nodes = Nodes::new(2);
    let clock = nodes.clock();
    let gone: Vec<_> = (0..2 * HELD_LIMIT).map(|node| (actor(node + 10), clock)).collect();
    nodes.all[0].completed(actor(5), clock, &gone);
    nodes.all[1].completed(actor(5), clock, &gone);
    nodes.sync_all(&[0, 1]);
    nodes.sync_all(&[0, 1]);
    assert!(nodes.agreed(0) > clock && nodes.agreed(1) > clock);
    assert!(nodes.all[0].held.len() <= HELD_LIMIT + 2);
}

#[test]
fn departed_writer_may_leave_orphans_until_all_owners_sync() {
    let mut nodes = Nodes::new(3);
    nodes.sync_all(&[0, 1, 2]);
    nodes.pass(Duration::from_secs(1));
    let is_orphan = |nodes: &Nodes| nodes.all[1].may_have_orphans();
    assert!(!is_orphan(&nodes), "who wrote it brings it to the others");
    nodes.all[1].away(&name(2));
    assert!(is_orphan(&nodes));
    let clock = nodes.clock();
    (0..2).for_each(|node| nodes.all[node].retire(actor(2), clock));
    nodes.sync_all(&[0, 1]);
    nodes.pass(PUBLISH_DELAY);
    nodes.sync_all(&[0, 1]);
    assert!(!is_orphan(&nodes), "all that are left have seen it");
}

#[test]
fn old_incarnation_is_retired_when_its_name_is_reused() {
    let mut nodes = Nodes::new(2);
    let clock = nodes.clock();
    let past = Watermarks::new(name(1), actor(9), PUBLISH_DELAY).publish_table(actor(0), nodes.now, clock);
    nodes.all.iter_mut().for_each(|node| _ = node.merge_table(&past, clock));
    nodes.sync_all(&[0, 1]);
    nodes.sync_all(&[0, 1]);
    assert!(nodes.agreed(0) > clock && nodes.agreed(1) > clock);
}

#[test]
fn progress_is_passed_on_only_while_all_nodes_hold_all_data() {
    let mut nodes = Nodes::new(3);
    let (clock, one) = (nodes.clock(), &mut nodes.all[0]);
    one.completed(actor(1), clock, &[(actor(0), clock), (actor(2), Hlc::ZERO)]);
    one.set_pairwise(true);
    one.completed(actor(1), clock, &[(actor(2), clock)]);
    assert!(one.held().is_empty());
    one.set_pairwise(false);
    assert_eq!(one.held(), [(actor(1), clock)]);
    one.reset_progress();
    assert!(one.held().is_empty());
    one.completed(actor(1), clock, &[]);
    one.stop_sharing_progress();
    assert!(one.held().is_empty());
}

#[test]
fn table_for_a_lite_node_does_not_replace_the_one_for_the_owners() {
    let mut nodes = Nodes::new(2);
    let (now, clock) = (nodes.now, nodes.clock());
    let lite = ActorId::new(new_incarnation(7, true));
    assert!(!nodes.all[0].is_due(lite, now));

    nodes.all[0].publish_table(lite, now, clock);

    assert!(nodes.all[0].is_due(actor(1), now));
}

#[test]
fn table_is_due_regularly_and_leaves_out_what_its_receiver_knows() {
    let mut nodes = Nodes::new(3);
    let (now, clock) = (nodes.now, nodes.clock());
    assert!(nodes.all[0].is_due(actor(1), now));
    nodes.sync(0, 1);
    assert_eq!(
        [1, 2].map(|halves| nodes.all[0].is_due(actor(1), now + PUBLISH_INTERVAL / 2 * halves)),
        [false, true]
    );
    assert_eq!([1, 2].map(|node| nodes.all[0].reported_at(actor(node))), [clock, Hlc::ZERO]);
    nodes.pass(Duration::from_secs(1));
    nodes.sync(1, 2);
    let (now, clock) = (nodes.now, nodes.clock());
    let received = nodes.all[0].publish_table(actor(1), now, clock);
    let mut table = nodes.all[1].publish_table(actor(0), now, clock);
    table.leave_out(&received);
    assert_eq!(Vec::from_iter(table.rows.iter().map(|row| row.actor)), [1, 2].map(actor));
    assert_eq!(Vec::from_iter(table.held.iter().map(|(actor, _)| *actor)), [0, 2].map(actor));
    table.leave_out(&table.clone());
    assert_eq!(table, OwnerTable::default());
}

#[test]
fn retired_owner_counts_as_ended_only_after_its_messages_have_expired() {
    let mut nodes = Nodes::new(3);
    let (clock, one) = (nodes.clock(), &mut nodes.all[0]);
    [1, 2, 9].into_iter().for_each(|node| one.asked(actor(node), clock));
    one.retire(actor(1), clock);
    assert_eq!(one.pulled_until(), BTreeMap::from([(actor(2), clock)]));
    assert_eq!(one.owners_with([1, 2, 9].map(actor)), [2, 9].map(actor));
    assert_eq!(one.names_of(&[0, 1, 2].map(actor)), [name(0), name(2)]);
    for (waited, has_ended) in [(PUBLISH_DELAY, false), (PUBLISH_DELAY * 2, true)] {
        let ended = [0, 1, 2, 9].map(|node| one.had_ended(actor(node), later(clock, waited)));
        assert_eq!(ended, [false, has_ended, false, true]);
    }
}

#[test]
fn dead_incarnation_is_retired_once_its_successor_is_reachable() {
    let mut nodes = Nodes::new(3);
    let (now, clock, one) = (nodes.now, nodes.clock(), &mut nodes.all[0]);
    for node in 0..3 {
        one.merge_table(
            &Watermarks::new(name(node), actor(10 + node), PUBLISH_DELAY).publish_table(actor(0), now, clock),
            clock,
        );
    }
    one.away(&name(2));
    one.retire_dead(|_| false, clock);
    assert_eq!(one.owners_with([]).len(), 5);
    one.retire_dead(|_| true, clock);
    assert_eq!(one.owners_with([]), [1, 2, 12].map(actor));
}
