//! Random causal histories of one key with contributions. Each state is paired with the set of operations
//! that it has received.
//!
//! Replicas make arbitrary writes, evict the key, restart, and exchange full states and deltas. Messages may
//! be lost, duplicated, delayed or merged with each other. [`World`] checks every state against the
//! [`oracle`].

pub(crate) mod oracle;
mod steps;

use std::collections::BTreeMap;

use bytes::Bytes;
use crdts::CvRDT;
use oracle::{Change, Element, Ids, Op, Seen, What, just_after, score, seen, text};
use rumour_crdt::{
    ActorId, Amount, Body, Contents, Data, Dot, Entry, ExpiryPolicy, Fields, Kind, Lattice, Merged, Minter,
    Origin, Payload, Stamp,
};
pub(crate) use steps::{Action, Step, steps};

use crate::lattice::{assert_equivalent, joined};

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
    /// See [`Origin::unbroken_since`].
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
            Step::Contribute { at, kind, action } => self.contribute(at % count, kind, action),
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
        let what = What::Expiry { at_ms, kind: now.kind, is_on_value: now.is_value, policy, known };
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

    /// Prepares the key for a contribution. Returns its state, and the epoch that the contribution must have.
    fn ground(&mut self, at: usize, kind: Kind) -> (State, Stamp) {
        let (present, nothing) = (self.replicas[at].state.clone(), self.replicas[at].flushed);
        let entry = Entry::grounded(present.as_ref().map(|state| state.entry.clone()), kind, nothing);
        let Some(State { mut ids, known, .. }) = present else {
            return (State { entry, ids: Ids::default(), known: Ids::default() }, nothing);
        };
        let before = seen(&self.log, &ids);
        match before.at_ms.filter(|_| !before.is_visible()) {
            Some(at_ms) if before.is_value || !before.elements.is_empty() => {
                // Contributions that a fast clock stamped after the expiry have expired too.
                let mut hidden = Ids::default();
                before.elements.values().for_each(|element| hidden.join(&self.rows_of(element, &ids)));
                let (epoch, change) = (before.epoch_after(at_ms), Change::Kill(hidden));
                ids.insert(self.record(Op {
                    epoch,
                    stamp: epoch,
                    what: What::Contribution { kind, change },
                }));
                self.count("epochs after an expiry", true);
            }
            Some(_) => {
                let (known, policy) = (self.header(&ids), ExpiryPolicy::LastWriter);
                let what = What::Expiry { at_ms: None, kind: before.kind, is_on_value: false, policy, known };
                ids.insert(self.record(Op {
                    epoch: before.epoch,
                    stamp: just_after(before.last_expiry),
                    what,
                }));
                self.count("ends of emptied collections lifted", true);
            }
            None => {}
        }
        let ended = seen(&self.log, &ids);
        let changes_type = ended.kind.is_some_and(|ended| ended != kind);
        self.count("types changed", changes_type);
        (State { entry, ids, known }, if changes_type { just_after(ended.newest) } else { ended.epoch })
    }

    fn contribute(&mut self, at: usize, kind: Kind, action: Action) {
        self.drop_due(at);
        let wall_ms = self.wall_ms(at);
        let held = self.replicas[at].state.as_ref().and_then(|state| state.entry.kind(wall_ms));
        let kind = held.unwrap_or(kind);
        let (mut state, epoch) = self.ground(at, kind);
        let now = seen(&self.log, &state.ids);
        assert_eq!(state.entry.stamp(), epoch);
        let element = match action {
            _ if matches!(kind, Kind::String | Kind::Values) => 0,
            Action::Put { name, .. }
            | Action::Add { name, .. }
            | Action::Remove { name }
            | Action::Expire { name, .. } => name,
        };
        let present = now.elements.get(&element).filter(|_| now.epoch == epoch).cloned().unwrap_or_default();
        let kills = self.rows_of(&present, &state.ids);
        let stamp = self.mint(at, state.entry.newest());
        let origin = Origin { stamp, unbroken_since: self.replicas[at].unbroken_since };
        let mut delta = Contents::delta(kind);
        let Some(contents) = state.entry.contents_mut() else { panic!("it was grounded") };
        let act = Act { element, action, wall_ms, origin };
        let changed = match (contents.data_mut(stamp), delta.data_mut(stamp)) {
            (Data::Counter(counter), Data::Counter(delta)) => match action {
                Action::Remove { .. } => counter.clear().map(|cleared| delta.join(&cleared)).is_some(),
                Action::Put { value, .. } => {
                    delta.join(&counter.add(Amount::Integer(i64::from(value)), origin));
                    true
                }
                Action::Add { quarters, .. } => {
                    delta.join(&counter.add(amount(quarters), origin));
                    true
                }
                Action::Expire { .. } => false,
            },
            (Data::Values(fields), Data::Values(delta)) => act.on(fields, delta, text),
            (Data::Map(fields), Data::Map(delta)) => act.on(fields, delta, text),
            (Data::Set(fields), Data::Set(delta)) => act.on(fields, delta, |_| ()),
            (Data::SortedSet(fields), Data::SortedSet(delta)) => act.on(fields, delta, score),
            _ => panic!("it was grounded as {kind:?}"),
        };
        let there = !present.puts.is_empty() || !present.adds.is_empty();
        let expected = match action {
            Action::Remove { .. } => there,
            Action::Expire { .. } => kind != Kind::String && !present.puts.is_empty(),
            Action::Put { .. } | Action::Add { .. } => true,
        };
        assert_eq!(changed, expected, "{action:?} of {present:?}");
        if !changed {
            return;
        }
        let mut ops = Vec::new();
        let mut record = |world: &mut Self, change| {
            ops.push(world.record(Op { epoch, stamp, what: What::Contribution { kind, change } }));
        };
        match action {
            Action::Put { value, .. } if kind == Kind::String => {
                let add = self.increment(&state.ids, epoch, element, Amount::Integer(value.into()), origin);
                record(self, add);
            }
            Action::Add { quarters, .. } => {
                let add = self.increment(&state.ids, epoch, element, amount(quarters), origin);
                record(self, add);
            }
            Action::Put { value, .. } => {
                record(self, Change::Kill(kills));
                record(self, Change::Put { name: element, value, at_ms: act.at_ms() });
            }
            Action::Remove { .. } => record(self, Change::Kill(kills)),
            Action::Expire { .. } => {
                let (_, top) = present.puts.last_key_value().expect("there is a put");
                record(self, Change::PutExpiry { put: top.op, at_ms: act.at_ms() });
                ops.push(top.op);
            }
        }
        ops.iter().for_each(|id| state.ids.insert(*id));
        // A counter delta represents all increments in its share.
        if let Some(birth) = ops.first().and_then(|id| self.log[*id].birth()) {
            ops.extend(state.ids.iter().filter(|id| self.log[*id].birth() == Some(birth)));
        }
        self.count("contributions to hidden or nothing", held.is_none());
        self.count("concurrent puts replaced", present.puts.len() > 1);
        self.store(at, state);
        if held.is_none() {
            self.send_whole(at);
        }
        self.send_delta(at, delta, &ops);
    }

    /// Returns the operations that removing the element cancels: its puts and whole runs of increments, even
    /// if an earlier removal cancelled part of a run.
    fn rows_of(&self, element: &Element, ids: &Ids) -> Ids {
        let births: Vec<usize> = element.adds.iter().filter_map(|id| self.log[*id].birth()).collect();
        let runs = ids.iter().filter(|id| self.log[*id].birth().is_some_and(|birth| births.contains(&birth)));
        Ids::of(element.ops().chain(runs))
    }

    /// Returns the change for an increment. It continues the run of its actor's previous increment if the
    /// actor still remembers that increment and has seen no removal from the run.
    fn increment(&mut self, ids: &Ids, epoch: Stamp, element: u8, by: Amount, origin: Origin) -> Change {
        let rows = ids.iter().filter_map(|id| match self.log[id].change()? {
            Change::Add { name, birth, .. } if *name == element && self.log[*birth].stamp > epoch => {
                Some((id, *birth))
            }
            _ => None,
        });
        let rows: Vec<(usize, usize)> = rows.collect();
        let own = |id: usize| self.log[id].stamp.actor == origin.stamp.actor;
        let last = rows.iter().filter(|(id, _)| own(*id)).max_by_key(|(id, _)| self.log[*id].stamp.seq);
        let killed = |birth: usize| {
            ids.iter().any(|id| match self.log[id].change() {
                Some(Change::Kill(kills)) => kills.iter().any(|id| self.log[id].birth() == Some(birth)),
                _ => false,
            })
        };
        let last = last.filter(|(id, _)| self.log[*id].stamp.seq > origin.unbroken_since);
        let last = last.filter(|(_, birth)| !killed(*birth));
        let birth = last.map_or(self.log.len(), |(_, birth)| *birth);
        let (integer, float) = match by {
            Amount::Integer(by) => (by, 0.0),
            Amount::Float(by) => (0, by),
        };
        Change::Add { name: element, integer, float, birth }
    }

    /// Merges two states and checks all guarantees of a single merge.
    pub(crate) fn merge(&mut self, into: &mut State, from: &State) {
        let before = into.clone();
        assert_eq!(into.entry.validate_merge(&from.entry), Ok(()));
        let merged = into.entry.merge(&from.entry);
        into.ids.join(&from.ids);
        into.known.join(&from.known);
        assert_eq!(merged.changed, into.entry != before.entry, "{:?} and {:?}", before.entry, from.entry);
        self.check_conflicts(&before, from, &merged);
        if into.entry.is_delta() {
            return;
        }
        if from.entry.is_delta() {
            let (mut whole, mut settled) = (before.entry.clone(), from.entry.clone());
            settled.settle();
            let _ = whole.merge(&settled);
            assert!(
                whole.equivalent(&into.entry),
                "a delta says what the state of its operations alone says"
            );
        }
    }

    fn check_conflicts(&mut self, before: &State, from: &State, merged: &Merged) {
        let (one, two) = (seen(&self.log, &before.ids), seen(&self.log, &from.ids));
        let mut ids = before.ids;
        ids.join(&from.ids);
        let both = seen(&self.log, &ids);
        let is_rising = one.epoch != both.epoch || two.epoch != both.epoch;
        for (side, own, rival, theirs) in [(before, &one, from, &two), (from, &two, before, &one)] {
            let met = self.met_by(rival);
            if !self.evicted && self.ended(side, own, theirs, both.epoch).any(|dot| !covers(&met, dot)) {
                assert!(merged.conflicts > 0, "a loss was missed: {:?} {:?}", before.entry, from.entry);
                self.count("conflicts between epochs", one.epoch != two.epoch);
                self.count("conflicts between types", one.epoch == two.epoch);
            }
            let is_kept = |id: usize| both.elements.values().flat_map(Element::ops).any(|kept| kept == id);
            let survives =
                own.epoch < both.epoch && own.elements.values().flat_map(Element::ops).any(is_kept);
            self.count("contributions that outlived their epoch", survives);
            self.count(
                "expiries that outlived their epoch",
                own.epoch < both.epoch && own.expiry_stamp == both.expiry_stamp,
            );
            self.count(
                "values replaced by contributions",
                own.is_value && both.epoch == just_after(own.epoch),
            );
            if !is_rising && side.ids.is_subset(&rival.ids) {
                assert_eq!(merged.conflicts, 0, "nothing was lost that the winner had not seen");
            }
        }
        if !is_rising {
            assert!(merged.conflicts == 0 || matches!(one.kind, Some(Kind::Map | Kind::SortedSet)));
            self.count("conflicts of elements", merged.conflicts > 0);
        }
    }

    /// Returns the writes that a state knows of, if only through their removal.
    fn met_by(&self, state: &State) -> Vec<Dot> {
        let mut met = Vec::new();
        for op in state.known.iter().map(|id| &self.log[id]) {
            met.extend([op.stamp.dot(), op.epoch.dot()]);
            if let Some(Change::Kill(kills)) = op.change() {
                met.extend(kills.iter().map(|id| self.log[id].stamp.dot()));
            }
        }
        met
    }

    /// Returns the writes of `side` that end when a merge with `rival` raises the epoch to `epoch`. A delete is
    /// lost only to a later replacement of the key.
    fn ended(&self, side: &State, own: &Seen, rival: &Seen, epoch: Stamp) -> impl Iterator<Item = Dot> {
        let is_written =
            |id: usize| self.log[id].stamp == own.epoch && matches!(self.log[id].what, What::Write { .. });
        let is_replaced = own.epoch < rival.epoch || own.is_value && own.epoch < epoch;
        let written = side.ids.iter().filter(move |id| is_replaced && is_written(*id));
        let began = |id: usize| self.log[self.log[id].birth().unwrap_or(id)].stamp;
        let contributed = own.elements.values().flat_map(Element::ops).filter(move |id| began(*id) <= epoch);
        Vec::from_iter(written.chain(contributed).map(|id| self.log[id].stamp.dot())).into_iter()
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

    /// Asserts that two routes to the same operations led to the same state, apart from dots below its epoch.
    /// Those have no effect, and one exchange of the states equalises them.
    pub(crate) fn assert_same(&self, one: &State, two: &State) {
        let expected = seen(&self.log, &one.ids);
        expected.assert_is(&one.entry);
        expected.assert_is(&two.entry);
        for op in self.log.iter().filter(|op| op.stamp > expected.epoch) {
            if matches!(op.what, What::Contribution { change: Change::Put { .. }, .. })
                && one.ids.iter().any(|id| self.log[id].stamp == op.stamp)
            {
                assert!(has_seen(&one.entry, op.stamp.dot()) && has_seen(&two.entry, op.stamp.dot()));
            }
        }
        let (there, back) = (joined(&one.entry, &two.entry), joined(&two.entry, &one.entry));
        expected.assert_is(&there);
        assert_equivalent(&there, &back);
        assert_eq!(there.version(), back.version());
    }

    /// Returns the expected state after receiving these operations.
    pub(crate) fn seen(&self, ids: &Ids) -> Seen {
        seen(&self.log, ids)
    }
}

/// Knowing of an actor's later write counts as having seen its earlier writes.
fn covers(met: &[Dot], dot: Dot) -> bool {
    met.iter().any(|other| other.actor == dot.actor && other.seq >= dot.seq)
}

fn has_seen(entry: &Entry, dot: Dot) -> bool {
    match entry.contents().map(Contents::data) {
        Some(Data::Values(fields) | Data::Map(fields)) => fields.seen().contains(dot),
        Some(Data::Set(fields)) => fields.seen().contains(dot),
        Some(Data::SortedSet(fields)) => fields.seen().contains(dot),
        Some(Data::Counter(_)) | None => false,
    }
}

fn amount(quarters: i8) -> Amount {
    if quarters % 3 == 0 {
        Amount::Float(f64::from(quarters) / 4.0)
    } else {
        Amount::Integer(quarters.into())
    }
}

struct Act {
    element: u8,
    action: Action,
    wall_ms: u64,
    origin: Origin,
}

impl Act {
    fn at_ms(&self) -> Option<u64> {
        match self.action {
            Action::Put { ttl_ms, .. } | Action::Expire { ttl_ms, .. } => {
                ttl_ms.map(|ttl_ms| self.wall_ms + u64::from(ttl_ms))
            }
            _ => None,
        }
    }

    fn on<P: Payload>(&self, fields: &mut Fields<P>, delta: &mut Fields<P>, value: impl Fn(u8) -> P) -> bool {
        let name = [self.element];
        match self.action {
            Action::Put { value: put, .. } => {
                fields.put(&name, value(put), self.at_ms(), self.origin, delta);
                true
            }
            Action::Add { quarters, .. } => {
                fields.add(&name, amount(quarters), self.origin, delta);
                true
            }
            Action::Remove { .. } => fields.remove(&name, delta),
            Action::Expire { .. } => fields.set_expiry(&name, self.at_ms(), self.origin.stamp, delta),
        }
    }
}
