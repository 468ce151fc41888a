//! Zone-aware weighted rendezvous hashing, with rates adjusted to balance the load.

use std::collections::BTreeMap;

use rumour_transport::NodeId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::fair::fair_shares;
use crate::base::lock_order::Mutex;
use crate::cluster::slot::SLOTS;

/// The maximum relative deviation of a member's load from its fair share: 3 %, less a margin because slots
/// are indivisible.
const TOLERANCE: f64 = 0.028;
/// The target deviation for members outside the tolerance, as a fraction of the tolerance.
const TARGET_DEVIATION: f64 = 0.98;
/// The fraction of the full correction that one step applies to a rate. It is below one because a load
/// depends on several rates.
const STEP: f64 = 0.9;
/// The maximum factor by which a step is lengthened for a member that owns nearly every slot.
const STEP_FACTOR_MAX: f64 = 8.0;
/// The factor by which a member's step shrinks when it reverses direction.
const DAMPING: f64 = 0.7;
/// The number of steps after which oscillating rates are damped.
const STEPS_BEFORE_DAMPING: usize = 12;
/// The maximum number of steps. Some target loads are unattainable with a finite number of slots.
const STEPS_LIMIT: usize = 64;
/// The maximum number of cached slot orders, of 32 KiB each.
const SLOT_ORDERS_LIMIT: usize = 32;

/// Caches the [`slot_order`] of each member of the latest table. Sorting is half the work of computing a table, and
/// quorum operations wait for that computation.
static SLOT_ORDERS: Mutex<SlotOrders> = Mutex::new(BTreeMap::new());

type SlotOrders = BTreeMap<NodeId, Vec<u16>>;

/// The weights and zones of the members, by member index.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Field {
    pub(super) weights: Vec<f64>,
    /// Zones are numbered from zero without gaps.
    pub(super) zones: Vec<usize>,
}

/// The members' draws for all slots, and the rates that scale them.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Spread {
    zones: Vec<usize>,
    zones_len: usize,
    /// The rate at which each member draws.
    rates: Vec<f64>,
    /// Each member's draw at rate one, as a quantile index. There is one row per slot.
    draws: Vec<u16>,
    /// The exponential distribution's value at each quantile.
    quantiles: Vec<f64>,
}

/// The state of the adjustment of one member's rate.
#[derive(Clone, Copy)]
struct Pace {
    /// The fraction of the full correction that one step applies.
    length: f64,
    /// Whether the last step lowered the rate.
    falls: bool,
}

impl Spread {
    /// Finds rates that give each member its fair share, for `copies` copies of every slot.
    pub(super) fn even(field: Field, nodes: &[NodeId], copies: usize) -> Self {
        let Field { weights, zones } = field;
        let fair = fair_shares(&weights, &zones, copies);
        let zones_len = zones.iter().max().map_or(0, |zone| zone + 1);
        // Sort without holding the lock. A thread that finds the cache empty sorts the slots itself.
        let mut orders = std::mem::take(&mut *SLOT_ORDERS.lock());
        let draws = draws(nodes, &mut orders);
        *SLOT_ORDERS.lock() = orders;

        let mut spread = Self { zones, zones_len, rates: weights, draws, quantiles: quantiles() };
        if copies < nodes.len() {
            let mut paces = vec![Pace { length: STEP, falls: false }; nodes.len()];
            for steps in 0..STEPS_LIMIT {
                if !spread.step(&fair, copies, &mut paces, steps >= STEPS_BEFORE_DAMPING) {
                    break;
                }
            }
        }
        spread
    }

    /// Adjusts the rates of the members whose load is outside the tolerance, and returns whether there were
    /// any. A rate can oscillate because a few slots move together. With `damped`, such a rate converges to a
    /// value in between.
    fn step(&mut self, fair: &[f64], copies: usize, paces: &mut [Pace], damped: bool) -> bool {
        let mut loads = vec![0_u32; fair.len()];
        let mut draw = self.draw(copies);
        for slot in 0..SLOTS {
            for member in draw.choose(slot) {
                loads[usize::from(*member)] += 1;
            }
        }
        let mut moved = false;
        for (member, load) in loads.into_iter().enumerate() {
            let load = f64::from(load);
            let wanted = fair[member] * SLOTS as f64;
            // Slots cannot be divided.
            let is_near = (load - wanted).abs() < 1.0;
            let off = load.max(1.0) / wanted;
            if (off - 1.0).abs() > TOLERANCE && !is_near {
                let aim = off.clamp(1.0 - TOLERANCE * TARGET_DEVIATION, 1.0 + TOLERANCE * TARGET_DEVIATION);
                let pace = &mut paces[member];
                let turned = pace.falls != (off > 1.0);
                pace.falls = off > 1.0;
                if damped && turned {
                    pace.length *= DAMPING;
                }
                // The closer a member is to owning every slot, the less its load responds to its rate.
                let reluctance = (1.0 / (1.0 - load / SLOTS as f64)).min(STEP_FACTOR_MAX);
                self.rates[member] *= libm::pow(aim / off, pace.length * reluctance);
                moved = true;
            }
        }
        moved
    }

    /// Returns a `Draw` that chooses `count` members per slot.
    pub(super) fn draw(&self, count: usize) -> Draw<'_> {
        let nearest = vec![Vec::new(); self.zones_len];
        Draw { spread: self, count, nearest, next: Vec::new(), chosen: Vec::new() }
    }
}

/// A chooser of slot owners that reuses its buffers from slot to slot.
pub(super) struct Draw<'a> {
    spread: &'a Spread,
    count: usize,
    /// For each zone, the `count` members with the lowest costs, as `(cost, member)`.
    nearest: Vec<Vec<(f64, u8)>>,
    /// The next candidate from each zone.
    next: Vec<(f64, u8)>,
    chosen: Vec<u8>,
}

impl Draw<'_> {
    /// Returns the members for a slot in rank order. Each pick is the lowest-cost member among the zones with
    /// the fewest copies of the slot. Ties are broken by name.
    pub(super) fn choose(&mut self, slot: usize) -> &[u8] {
        let Spread { zones, rates, draws, quantiles, .. } = self.spread;
        self.nearest.iter_mut().for_each(Vec::clear);
        let draws = &draws[slot * rates.len()..(slot + 1) * rates.len()];
        for (member, draw) in draws.iter().enumerate() {
            let cost = quantiles[usize::from(*draw)] / rates[member];
            let nearest = &mut self.nearest[zones[member]];
            if nearest.len() == self.count {
                if nearest.last().is_none_or(|(highest, _)| *highest <= cost) {
                    continue;
                }
                nearest.pop();
            }
            let place = nearest.partition_point(|(lower, _)| *lower <= cost);
            // Member indices fit in a byte: see `MEMBERS_LIMIT`.
            nearest.insert(place, (cost, member as u8));
        }
        self.chosen.clear();
        for copies in 0..self.count {
            let lacking = self.count - self.chosen.len();
            if lacking == 0 {
                break;
            }
            self.next.clear();
            self.next.extend(self.nearest.iter().filter_map(|nearest| nearest.get(copies)));
            self.next.sort_unstable_by(|(one, first), (other, second)| {
                one.total_cmp(other).then(first.cmp(second))
            });
            self.chosen.extend(self.next.iter().take(lacking).map(|(_, member)| member));
        }
        &self.chosen
    }
}

/// Returns each member's permutation of the quantiles over the slots. Leaves only these members in `orders`.
fn draws(nodes: &[NodeId], orders: &mut SlotOrders) -> Vec<u16> {
    orders.retain(|node, _| nodes.contains(node));
    let mut draws = vec![0; SLOTS * nodes.len()];
    for (member, node) in nodes.iter().enumerate() {
        let slots = orders.remove(node).unwrap_or_else(|| slot_order(node));
        for (rank, slot) in slots.iter().enumerate() {
            draws[usize::from(*slot) * nodes.len() + member] = rank as u16;
        }
        if orders.len() < SLOT_ORDERS_LIMIT {
            orders.insert(node.clone(), slots);
        }
    }
    draws
}

/// Returns all slots in the order of a member's hashes for them.
fn slot_order(node: &NodeId) -> Vec<u16> {
    let mut slots: Vec<(u64, u16)> = (0..SLOTS as u16)
        .map(|slot| (xxh3_64_with_seed(node.as_str().as_bytes(), u64::from(slot)), slot))
        .collect();
    slots.sort_unstable();
    slots.iter().map(|(_, slot)| *slot).collect()
}

fn quantiles() -> Vec<f64> {
    (0..SLOTS).map(|rank| -libm::log((rank as f64 + 0.5) / SLOTS as f64)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_of_former_members_are_dropped_and_the_others_reused() {
        let nodes = |names: [&str; 2]| names.map(|name| name.parse::<NodeId>().unwrap());
        let mut orders = SlotOrders::new();
        draws(&nodes(["a", "b"]), &mut orders);
        let members = nodes(["b", "c"]);
        assert!(draws(&members, &mut orders) == draws(&members, &mut SlotOrders::new()));
        assert!(orders.keys().eq(&members));

        orders.values_mut().for_each(|order| order.sort_unstable());
        assert!(draws(&members, &mut orders).is_sorted(), "the cached orders are used");
    }
}
