//! Changes a counter or a collection at one replica, and records the same change for the oracle.

use rumour_crdt::{
    Amount, Contents, Data, Entry, ExpiryPolicy, Fields, Kind, Lattice, Origin, Payload, Stamp,
};

use super::oracle::{Change, Element, Ids, Op, What, just_after, score, seen, text};
use super::{Action, State, World};

impl World {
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
                let what = What::Expiry { at_ms: None, kind: before.kind, policy, known };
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

    pub(super) fn contribute(&mut self, at: usize, kind: Kind, action: Action, drops_shares: bool) {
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
        if drops_shares {
            ops.extend(self.drop_own_shares(&mut state, origin, &mut delta));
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
    pub(super) fn rows_of(&self, element: &Element, ids: &Ids) -> Ids {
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
