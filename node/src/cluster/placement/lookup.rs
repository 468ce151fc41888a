//! Looks up the owners of each slot under a configuration and under its predecessor.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use rumour_transport::NodeId;

use super::{Assignment, Configuration, Replicas, RingEpoch, Share, memo};
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;

/// The current and former owners of all slots.
#[derive(Debug, Clone)]
pub(crate) struct Owners {
    configuration: Configuration,
    now: Rows,
    /// The former owners. The rows are empty if the configuration has no predecessor.
    before: Rows,
    kinds: OnceLock<Kinds>,
    ranges: OnceLock<Arc<[OwnedRange]>>,
}

/// Consecutive slots with the same owners, [in order](Owners::in_order).
#[derive(Debug)]
pub(crate) struct OwnedRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
    pub(crate) owners: Vec<NodeId>,
}

/// The slots, grouped by their owners, former owners and suspension. A small cluster has few groups, which keeps the
/// checks short that run on every tick while slots move.
#[derive(Debug, Clone, Default)]
struct Kinds {
    /// The first slot of each kind.
    examples: Vec<u16>,
    /// The index into `examples` for each of [`Owners::slots`].
    of_slot: Vec<u16>,
}

/// The owners of each slot, as indices into a member list.
#[derive(Debug, Clone)]
enum Rows {
    /// Every slot has the same owners.
    Alike(Vec<u8>),
    Table(Arc<Assignment>),
}

impl Rows {
    fn new(replicas: Replicas, members: &[Share]) -> Self {
        let per_slot = replicas.among(members.len());
        if per_slot == members.len() {
            // Member indices fit in a byte: see `MEMBERS_LIMIT`.
            Self::Alike((0..members.len()).map(|member| member as u8).collect())
        } else {
            Self::Table(memo::table(members, per_slot))
        }
    }

    fn of(&self, slot: u16) -> &[u8] {
        match self {
            Self::Alike(owners) => owners,
            Self::Table(table) => table.owner_indices(slot),
        }
    }
}

impl Owners {
    /// Computes the owners. Takes as long as [`Table::new`](super::Table::new) unless this process has cached
    /// the table for these members.
    pub(crate) fn of(configuration: &Configuration) -> Self {
        let former = configuration.former().map_or_default(|former| &former.members[..]);
        Self {
            now: Rows::new(configuration.replicas(), configuration.members()),
            before: Rows::new(configuration.former_replicas(), former),
            configuration: configuration.clone(),
            kinds: OnceLock::new(),
            ranges: OnceLock::new(),
        }
    }

    pub(crate) fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Returns all slots with their owners. The result is cached, because cluster clients poll it.
    pub(crate) fn ranges(&self) -> Arc<[OwnedRange]> {
        let name = |owner: u8| self.configuration.members()[usize::from(owner)].node.clone();
        let ranges = self.ranges.get_or_init(|| {
            let rows = crate::cluster::slot::group_ranges(|slot| self.in_order(slot)).into_iter();
            rows.map(|(first, last, owners)| OwnedRange {
                first,
                last,
                owners: owners.into_iter().map(name).collect(),
            })
            .collect()
        });
        Arc::clone(ranges)
    }

    /// Returns whether nodes hold only the slots that they own. Otherwise every node holds everything, even a
    /// non-member.
    pub(crate) fn is_partial(&self) -> bool {
        self.configuration.replicas() != Replicas::All
    }

    /// Returns the members of the previous configuration, or an empty slice if there is none.
    pub(crate) fn former_members(&self) -> &[Share] {
        self.configuration.former().map_or_default(|former| &former.members[..])
    }

    /// Returns the epoch of the previous configuration.
    pub(crate) fn former_epoch(&self) -> Option<RingEpoch> {
        self.configuration.former().map(|former| former.epoch)
    }

    /// See [`Configuration::placed`].
    pub(crate) fn placed(&self) -> RingEpoch {
        self.configuration.placed()
    }

    /// Returns all slots, or just one if all have the same owners and former owners and none is suspended.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u16> + use<> {
        0..if self.are_slots_alike() { 1 } else { SLOTS as u16 }
    }

    /// Returns one slot for each combination of owners, former owners and suspension.
    pub(crate) fn examples(&self) -> impl Iterator<Item = u16> {
        self.kinds().examples.iter().copied()
    }

    /// Returns the slots that pass `test`, which is called only for the [`examples`](Self::examples).
    pub(crate) fn select(&self, test: impl FnMut(u16) -> bool) -> SlotSet {
        let passes = Vec::from_iter(self.examples().map(test));
        match (passes.contains(&true), passes.contains(&false)) {
            (false, _) => SlotSet::none(),
            (true, false) => SlotSet::all(),
            (true, true) => {
                let kinds = self.slots().zip(&self.kinds().of_slot);
                kinds.filter(|(_, kind)| passes[usize::from(**kind)]).map(|(slot, _)| slot).collect()
            }
        }
    }

    fn kinds(&self) -> &Kinds {
        self.kinds.get_or_init(|| {
            let mut kinds = Kinds::default();
            let mut seen = BTreeMap::new();
            for slot in self.slots() {
                let traits = (self.now(slot), self.before(slot), self.configuration.is_suspended(slot));
                let kind = *seen.entry(traits).or_insert_with(|| {
                    kinds.examples.push(slot);
                    (kinds.examples.len() - 1) as u16
                });
                kinds.of_slot.push(kind);
            }
            kinds
        })
    }

    /// Returns whether two slots have the same owners, former owners and suspension.
    pub(crate) fn are_alike(&self, one: u16, other: u16) -> bool {
        let have_same = |rows: &Rows| {
            let one = rows.of(one);
            let other = rows.of(other);
            one.len() == other.len() && one.iter().all(|owner| other.contains(owner))
        };
        self.are_slots_alike()
            || have_same(&self.now)
                && have_same(&self.before)
                && self.configuration.is_suspended(one) == self.configuration.is_suspended(other)
    }

    fn are_slots_alike(&self) -> bool {
        matches!((&self.now, &self.before), (Rows::Alike(_), Rows::Alike(_)))
            && self.configuration.suspension().is_none()
    }

    /// Returns the owners of a slot in rank order, as indices into the members.
    pub(crate) fn now(&self, slot: u16) -> &[u8] {
        self.now.of(slot)
    }

    /// Returns the owners of a slot in the order in which clients should try them. If every member owns every
    /// slot, each member comes first for a contiguous range of slots proportional to its weight.
    pub(crate) fn in_order(&self, slot: u16) -> Vec<u8> {
        let mut owners = self.now(slot).to_vec();
        if let Rows::Alike(_) = self.now {
            let weights =
                || self.configuration.members().iter().map(|member| usize::from(member.weight.get()));
            let until = usize::from(slot) * weights().sum::<usize>() / SLOTS;
            let passed = weights().scan(0, |sum, weight| {
                *sum += weight;
                Some(*sum)
            });
            owners.rotate_left(passed.take_while(|sum| *sum <= until).count());
        }
        owners
    }

    /// Returns the number of slots whose leader changes if `node` goes down: those for which it is the first
    /// of at least two live owners.
    pub(crate) fn led_slot_count(&self, node: &NodeId, is_up: impl Fn(&NodeId) -> bool) -> usize {
        let members = self.configuration.members().iter();
        let up: Vec<bool> =
            members.clone().map(|member| member.node == *node || is_up(&member.node)).collect();
        let Some(leader) = members.map(|member| &member.node).position(|member| member == node) else {
            return 0;
        };
        let leads = |slot: &u16| {
            let owners = self.in_order(*slot).into_iter().map(usize::from);
            let mut here = owners.filter(|owner| up[*owner]);
            here.next() == Some(leader) && here.next().is_some()
        };
        (0..SLOTS as u16).filter(leads).count()
    }

    /// Returns the former owners of a slot, as indices into the former members.
    pub(crate) fn before(&self, slot: u16) -> &[u8] {
        self.before.of(slot)
    }

    /// Returns the members that own a slot, in rank order.
    pub(crate) fn of_slot(&self, slot: u16) -> impl ExactSizeIterator<Item = &Share> + Clone {
        let members = self.configuration.members();
        self.now(slot).iter().map(move |at| &members[usize::from(*at)])
    }

    /// Returns the former members that owned a slot.
    pub(crate) fn former_of_slot(&self, slot: u16) -> impl ExactSizeIterator<Item = &Share> + Clone {
        let members = self.former_members();
        self.before(slot).iter().map(move |at| &members[usize::from(*at)])
    }

    /// Returns the slots that an incarnation owns.
    pub(crate) fn slots_of(&self, incarnation: u64) -> SlotSet {
        slots_of(&self.now, self.configuration.members(), incarnation)
    }

    /// Returns the slots that an incarnation owned in the previous configuration.
    pub(crate) fn former_slots_of(&self, incarnation: u64) -> SlotSet {
        slots_of(&self.before, self.former_members(), incarnation)
    }
}

fn slots_of(rows: &Rows, members: &[Share], incarnation: u64) -> SlotSet {
    let Some(member) = members.iter().position(|member| member.incarnation == incarnation) else {
        return SlotSet::none();
    };
    match rows {
        Rows::Alike(_) => SlotSet::all(),
        Rows::Table(table) => table.of_node[member].clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::cluster::placement::testing::{copies, founded};

    /// Returns the owners for members `a`, `b` and so on with the given weights.
    fn owners(replicas: Replicas, weights: &[u16]) -> Owners {
        let share = |(at, weight): (usize, &u16)| Share {
            node: char::from(b'a' + at as u8).to_string().parse().expect("a name"),
            incarnation: at as u64,
            weight: NonZeroU16::new(*weight).expect("a weight"),
            zone: String::new(),
        };
        Owners::of(&founded(replicas, weights.iter().enumerate().map(share).collect()))
    }

    #[test]
    fn full_replication_assigns_leaders_in_proportion_to_weight() {
        let owners = owners(Replicas::All, &[1, 2, 1]);
        let rows = crate::cluster::slot::group_ranges(|slot| owners.in_order(slot));
        assert_eq!(
            rows,
            [(0, 4095, vec![0, 1, 2]), (4096, 12_287, vec![1, 2, 0]), (12_288, 16_383, vec![2, 0, 1]),]
        );
        let b = "b".parse().expect("a name");
        assert_eq!(owners.led_slot_count(&b, |_| true), 8192);
        assert_eq!(owners.led_slot_count(&b, |node| node.as_str() != "a"), 12_288, "it comes right after a");
        assert_eq!(owners.led_slot_count(&b, |node| node.as_str() != "c"), 8192);
        assert_eq!(owners.led_slot_count(&b, |_| false), 0, "nobody is left to lead");
    }

    #[test]
    fn selection_tests_one_slot_of_each_kind() {
        let (owners, mut tested) = (owners(copies(2), &[1; 4]), 0);
        let selected = owners.select(|slot| {
            tested += 1;
            owners.now(slot).contains(&0)
        });
        assert_eq!((selected, tested), (owners.slots_of(0), 4 * 3));
    }

    #[test]
    fn led_by_skips_slots_without_another_live_owner() {
        let owners = owners(copies(2), &[1; 4]);
        let a: NodeId = "a".parse().expect("a name");
        let owned = owners.slots_of(0);
        let first = owned.iter().filter(|slot| owners.in_order(*slot)[0] == 0).count();
        assert_eq!(owners.led_slot_count(&a, |_| true), first);
        let with_b = owned.iter().filter(|slot| owners.in_order(*slot).contains(&1)).count();
        let after_b = owned.iter().filter(|slot| owners.in_order(*slot) == [1, 0]).count();
        // Slots whose other owner is b have no owner left to take over.
        let left = owned
            .iter()
            .filter(|slot| owners.in_order(*slot)[0] == 0 && !owners.in_order(*slot).contains(&1));
        assert!(with_b > after_b && after_b > 0);
        assert_eq!(owners.led_slot_count(&a, |node| node.as_str() != "b"), left.count());
    }
}
