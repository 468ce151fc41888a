//! Three replicas of one key that replicate, sync, and remove its dead record.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rumour_crdt::{ActorId, Dot, Entry, Hlc, Stamp};

use super::commands::{Command, Shown, TICK_MS, Turn, shown};

pub(super) const REPLICAS: usize = 3;

/// The replicas, and every message that was ever sent.
#[derive(Clone)]
pub(super) struct World {
    replicas: [Replica; REPLICAS],
    pub(super) now_ms: u64,
    commands: u32,
    messages: Vec<Message>,
    /// The replica that is partitioned from the others.
    away: Option<usize>,
    pub(super) removals: u64,
    story: Vec<(u64, Event)>,
}

#[derive(Clone, Default)]
struct Replica {
    entry: Option<Entry>,
    /// For each replica, the time and the sequence number up to which this one has merged its writes. Only sync
    /// advances them, so they lag behind replication.
    merged: [(u64, u64); REPLICAS],
    /// When it last removed the record.
    removed_ms: u64,
}

#[derive(Clone)]
struct Message {
    from: usize,
    sent_ms: u64,
    entry: Entry,
}

/// A step of a history, for the report of a failure.
#[derive(Clone, Copy)]
enum Event {
    Command { at: usize, number: u32, command: Command },
    Received { at: usize, from: usize, sent_ms: u64 },
    Removed { at: usize },
    Away(Option<usize>),
}

fn actor(at: usize) -> ActorId {
    ActorId::new(at as u64 + 1)
}

/// Applies the expiries that are due, as a node does before it uses an entry.
fn age(entry: &mut Entry, now_ms: u64) {
    entry.expire(now_ms);
    entry.purge(now_ms);
}

impl Replica {
    fn has_merged(&self, dot: Dot) -> bool {
        (0..REPLICAS).any(|writer| actor(writer) == dot.actor && dot.seq <= self.merged[writer].1)
    }

    fn receive(&mut self, mut incoming: Entry, now_ms: u64) {
        incoming.expire(now_ms);
        self.entry.iter_mut().for_each(|held| _ = held.expire(now_ms));
        let is_known = incoming.is_dead(now_ms) && incoming.dots().all(|dot| self.has_merged(dot));
        if self.entry.is_none() && is_known && !incoming.stamp().is_derived() {
            return;
        }
        let kept =
            incoming.without_removed(self.entry.as_ref(), now_ms, |stamp| self.has_merged(stamp.dot()));
        let mut kept = kept.unwrap_or(incoming);
        match &mut self.entry {
            Some(held) => _ = held.receive(&kept, now_ms),
            None => {
                kept.settle();
                self.entry = Some(kept);
            }
        }
    }
}

impl World {
    pub(super) fn new() -> Self {
        let (replicas, commands, messages, away, removals, story) = Default::default();
        Self { replicas, now_ms: 1_000, commands, messages, away, removals, story }
    }

    pub(super) fn wait(&mut self, ticks: u64) {
        self.now_ms += ticks * TICK_MS;
    }

    /// Returns the turn of the next command.
    pub(super) fn turn(&self) -> Turn {
        Turn { now_ms: self.now_ms, number: self.commands }
    }

    pub(super) fn entry(&self, at: usize) -> Option<&Entry> {
        self.replicas[at].entry.as_ref()
    }

    pub(super) fn shown(&self, at: usize) -> Option<Shown> {
        shown(self.entry(at), self.now_ms)
    }

    /// Returns what a node sees that does not own the key and asks two replicas.
    pub(super) fn read_elsewhere(&self, asked: [usize; 2]) -> Option<Shown> {
        let mut reader = Replica::default();
        asked
            .iter()
            .filter_map(|at| self.entry(*at))
            .for_each(|entry| reader.receive(entry.clone(), self.now_ms));
        shown(reader.entry.as_ref(), self.now_ms)
    }

    pub(super) fn majority(&self) -> Vec<usize> {
        (0..REPLICAS).filter(|at| self.away != Some(*at)).collect()
    }

    /// Returns the replicas that `at` can reach, including itself.
    fn side(&self, at: usize) -> Vec<usize> {
        if self.away == Some(at) { vec![at] } else { self.majority() }
    }

    /// Executes a command at a replica. Returns whether it changed anything.
    pub(super) fn execute(&mut self, at: usize, command: Command) -> bool {
        let (turn, Replica { entry, merged, .. }) = (self.turn(), &mut self.replicas[at]);
        entry.iter_mut().for_each(|entry| age(entry, turn.now_ms));
        let sent = command.execute(entry, turn, |above| {
            merged[at].1 += 1;
            let stamp = Stamp { time: Hlc::from_parts(turn.now_ms, 0), actor: actor(at), seq: merged[at].1 };
            assert!(Some(stamp) > above, "no stamp is derived in the future");
            stamp
        });
        self.commands += 1;
        let Some(entry) = sent else { return false };
        self.note(Event::Command { at, number: turn.number, command });
        self.messages.push(Message { from: at, sent_ms: self.now_ms, entry });
        self.wait(1);
        true
    }

    /// Delivers the current state of one replica to another.
    pub(super) fn send(&mut self, from: usize, to: usize) {
        if let Some(entry) = self.entry(from).cloned() {
            self.receive(to, Message { from, sent_ms: self.now_ms, entry });
        }
    }

    fn receive(&mut self, at: usize, Message { from, sent_ms, entry }: Message) {
        let before = self.entry(at).map(Entry::version);
        self.replicas[at].receive(entry, self.now_ms);
        if self.entry(at).map(Entry::version) != before {
            self.note(Event::Received { at, from, sent_ms });
        }
    }

    /// Delivers the message of a command as it is, even if it is a delta for a dead key.
    pub(super) fn forward(&mut self, command: usize, to: usize) {
        self.receive(to, self.messages[command].clone());
    }

    /// Delivers any earlier message, late or again.
    fn deliver(&mut self, rng: &mut SmallRng) {
        let Some(message) = self.messages.choose(rng).cloned() else { return };
        let to = *self.side(message.from).choose(rng).expect("not empty");
        let has_ended = |held: &Entry| held.expiry().at_ms.is_some() && held.is_dead(self.now_ms);
        // A message that was read before the receiver's latest removal is refused.
        if to == message.from || message.sent_ms <= self.replicas[to].removed_ms {
            return;
        }
        if message.entry.is_delta() && self.entry(to).is_none_or(has_ended) {
            self.send(message.from, to);
        } else {
            self.receive(to, message);
        }
    }

    pub(super) fn sync(&mut self, one: usize, two: usize) {
        for _ in 0..3 {
            self.send(one, two);
            self.send(two, one);
        }
        [one, two].into_iter().for_each(|at| self.replicas[at].merged[at].0 = self.now_ms);
        let merged =
            std::array::from_fn(|of| self.replicas[one].merged[of].max(self.replicas[two].merged[of]));
        (self.replicas[one].merged, self.replicas[two].merged) = (merged, merged);
        self.wait(1);
    }

    /// Removes a dead record if the reachable replicas have all synced since its end, and this replica has
    /// merged every write that the record removed.
    pub(super) fn remove_record(&mut self, at: usize) {
        let (replica, side) = (&self.replicas[at], self.side(at));
        let Some(entry) = replica.entry.as_ref().filter(|entry| entry.is_dead(self.now_ms)) else { return };
        let expired_ms = entry.expiry().at_ms.filter(|_| entry.is_due(self.now_ms));
        let end_ms = entry.newest().time.millis().max(expired_ms.unwrap_or(0));
        let has_synced = |one: usize, two: usize| one == two || self.replicas[one].merged[two].0 >= end_ms;
        let is_agreed = side.iter().all(|one| side.iter().all(|two| has_synced(*one, *two)));
        if is_agreed && entry.dots().all(|dot| replica.has_merged(dot)) {
            (self.replicas[at].entry, self.replicas[at].removed_ms) = (None, self.now_ms);
            self.removals += 1;
            self.note(Event::Removed { at });
            self.wait(1);
        }
    }

    /// Lets a few random things happen in the background.
    pub(super) fn pass(&mut self, rng: &mut SmallRng, has_partitions: bool) {
        for _ in 0..*[0, 1, 4, 12].choose(rng).expect("not empty") {
            let (at, now_ms) = (rng.random_range(0..REPLICAS), self.now_ms);
            let other = *self.side(at).choose(rng).expect("not empty");
            match rng.random_range(0..100) {
                0..24 => self.deliver(rng),
                24..56 if at != other => self.sync(at, other),
                56..84 => self.remove_record(at),
                84..88 => {
                    let entry = self.entry(at).cloned();
                    self.messages.extend(entry.map(|entry| Message { from: at, sent_ms: now_ms, entry }));
                }
                88..91 => self.replicas[at].entry.iter_mut().for_each(|entry| age(entry, now_ms)),
                91..94 => self.wait(1),
                94.. if has_partitions && self.away.is_none() => self.set_away(Some(at)),
                98.. if has_partitions => self.reconnect(rng),
                _ => {}
            }
        }
    }

    /// Ends the partition. The returning replica syncs before it counts towards a quorum.
    fn reconnect(&mut self, rng: &mut SmallRng) {
        let (Some(back), mut others) = (self.away, self.majority()) else { return };
        self.set_away(None);
        (0..rng.random_range(0..3)).for_each(|_| self.deliver(rng));
        others.shuffle(rng);
        others.into_iter().for_each(|other| self.sync(back, other));
    }

    pub(super) fn heal(&mut self) {
        self.set_away(None);
        (0..3 * REPLICAS).for_each(|turn| self.sync(turn % REPLICAS, (turn + 1) % REPLICAS));
    }

    pub(super) fn set_away(&mut self, away: Option<usize>) {
        self.away = away;
        self.note(Event::Away(away));
    }

    fn note(&mut self, event: Event) {
        self.story.push((self.now_ms, event));
    }

    /// Returns the history and the current entries, one on each line.
    pub(super) fn story(&self) -> String {
        let events = self.story.iter().map(|(ms, event)| match event {
            Event::Command { at, number, command } => format!("{ms}: {at} executes {number}: {command:?}"),
            Event::Received { at, from, sent_ms } => {
                format!("{ms}: {at} receives what {from} sent at {sent_ms}")
            }
            Event::Removed { at } => format!("{ms}: {at} removes the record"),
            Event::Away(away) => format!("{ms}: partitioned: {away:?}"),
        });
        let entries = self.replicas.iter().map(|replica| format!("{:?}", replica.entry));
        Vec::from_iter(events.chain(entries)).join("\n")
    }
}
