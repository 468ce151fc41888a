//! Random causal histories of one key with contributions. Each state is paired with the set of operations
//! that it has received.
//!
//! Replicas make arbitrary writes, evict the key, restart, and exchange full states and deltas. Messages may
//! be lost, duplicated, delayed or merged with each other. [`World`] checks every state against the
//! [`oracle`].

mod contributions;
mod merges;
pub(crate) mod oracle;
mod spent;
mod steps;

use std::collections::BTreeMap;

use bytes::Bytes;
use oracle::{Change, Ids, Op, Seen, What, seen};
use rumour_crdt::{ActorId, Body, Contents, Entry, ExpiryPolicy, Kind, Minter, Stamp};
pub(crate) use steps::{Action, Step, steps};

/// A state or delta, and the operations that it represents.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) entry: Entry,
    pub(crate) ids: Ids,
    /// The operations that its version vector may cover: everything that its writer had received.
    pub(crate) known: Ids,
}

struct Replica {
    minter: Minter,
    /// The last sequence number that the replica used.
    seq: u64,
    /// See [`rumour_crdt::Origin::unbroken_since`].
    unbroken_since: u64,
    flushed: Stamp,
    clock_offset_ms: i64,
    state: Option<State>,
}

/// Counts of each kind of event, so that a test can check that it exercised them.
pub(crate) type Happened = BTreeMap<&'static str, u32>;

/// The replicas, and every message that was ever sent.
pub(crate) struct World {
    replicas: Vec<Replica>,
    now_ms: u64,
    next_actor: u64,
    pub(crate) log: Vec<Op>,
    /// The full states and deltas that writes produced. Together they cover every operation.
    pub(crate) messages: Vec<State>,
    /// Every state that a replica was ever in.
    pub(crate) states: Vec<State>,
    evicted: bool,
    pub(crate) happened: Happened,
}

impl World {
    pub(crate) fn run(replicas: usize, steps: &[Step]) -> Self {
        Self::run_with(replicas, steps, |_| {})
    }

    /// Like `run`, but passes each replica's entry to `between_steps` after every step.
    pub(crate) fn run_with(replicas: usize, steps: &[Step], between_steps: impl Fn(&mut Entry)) -> Self {
        let mut world = Self {
            replicas: Vec::new(),
            now_ms: 1_000_000,
            next_actor: 0,
            log: Vec::new(),
            messages: Vec::new(),
            states: Vec::new(),
            evicted: false,
            happened: Happened::new(),
        };
        for _ in 0..replicas {
            let minter = world.new_minter();
            let replica = Replica {
                minter,
                seq: 0,
                unbroken_since: 0,
                flushed: Stamp::ZERO,
                clock_offset_ms: 0,
                state: None,
            };
            world.replicas.push(replica);
        }
        for step in steps {
            world.step(step);
            let states = world.replicas.iter_mut().filter_map(|replica| replica.state.as_mut());
            states.for_each(|state| between_steps(&mut state.entry));
        }
        world
    }

    fn new_minter(&mut self) -> Minter {
        self.next_actor += 1;
        // Real actor ids are random, so their order must not reflect when they were created.
        Minter::new(ActorId::new(self.next_actor.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    fn count(&mut self, what: &'static str, times: bool) {
        *self.happened.entry(what).or_default() += u32::from(times);
    }

    fn step(&mut self, step: &Step) {
        let count = self.replicas.len();
        match *step {
            Step::Contribute { at, kind, action, drops_shares } => {
                self.contribute(at % count, kind, action, drops_shares);
            }
            Step::Sweep { at } => self.sweep(at % count),
            Step::Set { at, value, ttl_ms } => {
                self.write(at % count, Some(Bytes::from(value.to_string())), ttl_ms);
            }
            Step::Delete { at } => self.write(at % count, None, None),
            Step::SetExpiry { at, ttl_ms, policy } => self.set_expiry(at % count, ttl_ms, policy),
            Step::Drop { at } => {
                self.drop_due(at % count);
            }
            Step::Send { from, to } => {
                if let Some(state) = self.replicas[from % count].state.clone() {
                    self.hear(to % count, from % count);
                    self.receive(to % count, &state);
                }
            }
            Step::Deliver { message, to } => {
                if !self.messages.is_empty() {
                    let message = message.get(&self.messages).clone();
                    self.count("stray deltas", message.entry.is_delta());
                    self.receive(to % count, &message);
                }
            }
            Step::DeliverLatest { to } => {
                if let Some(message) = self.messages.last().cloned() {
                    self.receive(to % count, &message);
                }
            }
            Step::Queue { one, two } => {
                if !self.messages.is_empty() {
                    let mut one = one.get(&self.messages).clone();
                    let two = two.get(&self.messages).clone();
                    self.count("joined deltas", one.entry.is_delta() && two.entry.is_delta());
                    // A queue joins deltas only with deltas.
                    if !two.entry.is_delta() {
                        one.entry.settle();
                    }
                    self.merge(&mut one, &two);
                    self.messages.push(one);
                }
            }
            Step::Evict { at } => {
                let replica = &mut self.replicas[at % count];
                replica.unbroken_since = replica.seq;
                let there = replica.state.take().is_some();
                self.evicted |= there;
                self.count("evictions", there);
            }
            Step::Restart { at, keeps_memory } => {
                let minter = self.new_minter();
                let replica = &mut self.replicas[at % count];
                (replica.minter, replica.seq, replica.unbroken_since) = (minter, 0, 0);
                if !keeps_memory {
                    let there = replica.state.take().is_some();
                    self.count("amnesias", there);
                }
                (0..count).for_each(|from| self.hear(at % count, from));
            }
            Step::Flush { at } => {
                let stamp = self.mint(at % count, Stamp::ZERO);
                self.flush(at % count, stamp);
            }
            Step::Pass { ms } => self.now_ms += u64::from(ms),
            Step::ClockJump { at, ms } => self.replicas[at % count].clock_offset_ms += i64::from(ms),
        }
    }

    fn wall_ms(&self, at: usize) -> u64 {
        self.now_ms.saturating_add_signed(self.replicas[at].clock_offset_ms)
    }

    fn mint(&mut self, at: usize, above: Stamp) -> Stamp {
        let wall_ms = self.wall_ms(at);
        let stamp = self.replicas[at].minter.mint(wall_ms, Some(above));
        self.replicas[at].seq = stamp.seq;
        stamp
    }

    /// Applies the clock and the latest flush of replica `from` to replica `at`.
    fn hear(&mut self, at: usize, from: usize) {
        let (time, flushed) = (self.replicas[from].minter.clock().now(), self.replicas[from].flushed);
        self.observe(at, time);
        if flushed > self.replicas[at].flushed {
            self.flush(at, flushed);
        }
    }

    fn observe(&mut self, at: usize, time: rumour_crdt::Hlc) {
        let wall_ms = self.wall_ms(at);
        self.replicas[at].minter.clock_mut().observe(time, wall_ms, u64::MAX).expect("no limit");
    }

    fn flush(&mut self, at: usize, stamp: Stamp) {
        let replica = &mut self.replicas[at];
        replica.flushed = stamp;
        if replica.state.as_ref().is_some_and(|state| state.entry.stamp() < stamp) {
            replica.state = None;
            replica.unbroken_since = replica.seq;
            self.evicted = true;
            self.count("flushes of something", true);
        }
    }

    fn record(&mut self, op: Op) -> usize {
        self.log.push(op);
        self.log.len() - 1
    }

    /// Returns the operations that the current epoch's header represents, which excludes contributions.
    fn header(&self, ids: &Ids) -> Ids {
        let epoch = seen(&self.log, ids).epoch;
        let header = |id: &usize| {
            let op = &self.log[*id];
            match op.what {
                What::Contribution { .. } => false,
                What::Expired { by } => by >= epoch,
                _ => op.counts_in(epoch),
            }
        };
        Ids::of(ids.iter().filter(header))
    }

    fn send_delta(&mut self, at: usize, contents: Contents, ops: &[usize]) {
        let Some(state) = self.replicas[at].state.clone() else { return };
        let mut ids = self.header(&state.ids);
        ops.iter().for_each(|op| ids.insert(*op));
        self.messages.push(State { entry: state.entry.with_contents(contents), ids, known: state.known });
    }

    fn send_whole(&mut self, at: usize) {
        self.messages.extend(self.replicas[at].state.clone());
    }

    fn write(&mut self, at: usize, body: Option<Bytes>, ttl_ms: Option<u16>) {
        let at_ms = ttl_ms.map(|ttl_ms| self.wall_ms(at) + u64::from(ttl_ms));
        let over = self.replicas[at].state.clone();
        let stamp = self.mint(at, over.as_ref().map_or(Stamp::ZERO, |state| state.entry.newest()));
        let under = over.as_ref().map(|state| &state.entry);
        let entry = match &body {
            Some(body) => Entry::value(body.clone(), at_ms, stamp, under),
            None => Entry::tombstone(stamp, under),
        };
        let id = self.record(Op { epoch: stamp, stamp, what: What::Write { body, at_ms } });
        let (mut ids, known) = over.map_or_else(Default::default, |state| (state.ids, state.known));
        ids.insert(id);
        self.count("contents replaced", ids.iter().any(|id| self.log[id].change().is_some()));
        self.store(at, State { entry, ids, known });
        self.send_whole(at);
    }

    fn set_expiry(&mut self, at: usize, ttl_ms: Option<u16>, policy: ExpiryPolicy) {
        self.drop_due(at);
        let at_ms = ttl_ms.map(|ttl_ms| self.wall_ms(at) + u64::from(ttl_ms));
        let Some(mut state) = self.replicas[at].state.clone() else { return };
        let now = seen(&self.log, &state.ids);
        let stamp = self.mint(at, state.entry.newest());
        assert_eq!(state.entry.set_expiry_by(policy, at_ms, stamp), now.is_visible());
        if !now.is_visible() {
            return;
        }
        let known = self.header(&state.ids);
        let what = What::Expiry { at_ms, kind: now.kind, policy, known };
        let id = self.record(Op { epoch: now.epoch, stamp, what });
        state.ids.insert(id);
        self.store(at, state);
        match now.kind {
            Some(kind) => self.send_delta(at, Contents::delta(kind), &[id]),
            None => self.send_whole(at),
        }
    }

    /// Drops expired data and sends the resulting full state.
    fn drop_due(&mut self, at: usize) {
        let wall_ms = self.wall_ms(at);
        let Some(mut state) = self.replicas[at].state.clone() else { return };
        let now = seen(&self.log, &state.ids);
        let expires = now.is_visible() && now.at_ms.is_some_and(|at_ms| at_ms <= wall_ms);
        let version = state.entry.version();
        assert_eq!(state.entry.expire(wall_ms), expires);
        assert_eq!(state.entry.version(), version);
        if expires {
            let what = What::Expired { by: now.expiry_stamp };
            let id = self.record(Op { epoch: now.epoch, stamp: now.epoch, what });
            state.ids.insert(id);
            self.count("expired contents", !now.elements.is_empty());
        }
        let mut kills = Ids::default();
        if now.kind == Some(Kind::Map) {
            for element in now.elements.values().filter(|element| element.is_due(wall_ms)) {
                let end_ms = element.puts.last_key_value().and_then(|(_, put)| put.at_ms);
                for op in self.rows_of(element, &state.ids).iter() {
                    if self.log[op]
                        .birth()
                        .is_none_or(|birth| Some(self.log[birth].stamp.time.millis()) < end_ms)
                    {
                        kills.insert(op);
                    }
                }
            }
        }
        let purges = kills != Ids::default();
        assert_eq!(state.entry.purge(wall_ms), purges);
        if purges {
            let what = What::Contribution { kind: Kind::Map, change: Change::Kill(kills) };
            let id = self.record(Op { epoch: now.epoch, stamp: now.epoch, what });
            state.ids.insert(id);
            self.count("elements purged", true);
        }
        if expires || purges {
            self.store(at, state);
            self.send_whole(at);
        }
    }

    fn receive(&mut self, at: usize, incoming: &State) {
        if incoming.entry.stamp() < self.replicas[at].flushed {
            return;
        }
        // The receiver advances its clock to cover every received stamp.
        self.observe(at, incoming.entry.newest().time.max(incoming.entry.stamp().time));
        let state = match self.replicas[at].state.clone() {
            Some(mut state) => {
                let revived = *state.entry.body() == Body::Expired;
                self.merge(&mut state, incoming);
                let revived = revived && *state.entry.body() != Body::Expired;
                self.count("hidden contents shown again", revived && state.entry.contents().is_some());
                state
            }
            None => {
                let mut state = incoming.clone();
                state.entry.settle();
                state
            }
        };
        self.store(at, state);
    }

    fn store(&mut self, at: usize, mut state: State) {
        let ids = state.ids;
        state.known.join(&ids);
        let now = seen(&self.log, &state.ids);
        now.assert_is(&state.entry);
        self.count("rival ends", now.rivals > 1);
        self.count(
            "elements with concurrent puts",
            now.elements.values().any(|element| element.puts.len() > 1),
        );
        self.count(
            "elements put and counted",
            now.elements.values().any(|e| !e.puts.is_empty() && !e.adds.is_empty()),
        );
        self.replicas[at].state = Some(state.clone());
        self.states.push(state);
    }

    /// Returns whether any expiry was set under a policy other than last-writer.
    pub(crate) fn has_rivals(&self, ids: &Ids) -> bool {
        ids.iter().any(|id| match self.log[id].what {
            What::Expiry { policy, .. } => policy != ExpiryPolicy::LastWriter,
            _ => false,
        })
    }

    /// Returns the expected state after receiving these operations.
    pub(crate) fn seen(&self, ids: &Ids) -> Seen {
        seen(&self.log, ids)
    }
}
