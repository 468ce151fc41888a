//! Injects delays, failures and tiny limits at the marked points in the node's code.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rumour::internals::{FaultPoint, Limit};
use serde::Serialize;

use super::Cluster;

/// Each limit, with the highest value to which a seed lowers it.
const LIMITS: [(Limit, usize); 10] = [
    (Limit::BatchBytes, 2_000),
    (Limit::BatchesInFlight, 2),
    (Limit::ReadReplyBytes, 200),
    (Limit::SyncMessageBytes, 20_000),
    (Limit::SyncVersions, 64),
    (Limit::SyncWantedKeys, 64),
    (Limit::SyncMergedEntries, 4),
    (Limit::Invalidations, 3),
    // Outdated items in the queue count too, so a lower limit would delay collection for minutes.
    (Limit::CollectedTombstones, 200),
    (Limit::RollbackBytes, 2_000),
];

/// Decides what happens at the fault points of all nodes. By default it only counts requests.
#[derive(Default)]
pub(crate) struct Injector(Mutex<State>);

#[derive(Default)]
struct State {
    faults: Option<(PointFaults, SmallRng)>,
    /// A point, how many more times it is delayed, and by how much.
    directed: Option<(FaultPoint, u32, Duration)>,
    limits: BTreeMap<Limit, usize>,
    /// The number of requests that nodes have received, by the kind in the wire protocol.
    requests: BTreeMap<u8, u64>,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct PointFaults {
    request: Odds,
    reply: Odds,
    batch: Odds,
    acknowledgement: Odds,
    sweep: Odds,
}

/// The probabilities of a delay and of a failure at one point.
#[derive(Debug, Clone, Copy, Serialize)]
struct Odds {
    delay_permille: u32,
    delay_ms_max: u64,
    failure_permille: u32,
}

impl Odds {
    /// Leaves half of the faults out, because one fault may mask the bugs that another provokes.
    fn draw(rng: &mut SmallRng, failure_permille_max: u32) -> Self {
        Self {
            delay_permille: if rng.random() { rng.random_range(1..=300) } else { 0 },
            delay_ms_max: *[5, 50, 500, 3_000].choose(rng).unwrap_or(&5),
            failure_permille: if rng.random() { rng.random_range(0..=failure_permille_max) } else { 0 },
        }
    }
}

impl Injector {
    pub(crate) fn delay_at(&self, point: FaultPoint) -> Duration {
        if let FaultPoint::Request(kind) = point {
            *self.0.lock().requests.entry(kind).or_default() += 1;
        }
        if let Some((at, left, delay)) = &mut self.0.lock().directed
            && *at == point
            && *left > 0
        {
            *left -= 1;
            return *delay;
        }
        self.draw_at(point, |odds, rng| {
            if rng.random_ratio(odds.delay_permille, 1_000) {
                Duration::from_millis(rng.random_range(1..=odds.delay_ms_max))
            } else {
                Duration::ZERO
            }
        })
    }

    pub(crate) fn fails_at(&self, point: FaultPoint) -> bool {
        self.draw_at(point, |odds, rng| {
            odds.failure_permille > 0 && rng.random_ratio(odds.failure_permille, 1_000)
        })
    }

    pub(crate) fn lowered(&self, limit: Limit) -> Option<usize> {
        self.0.lock().limits.get(&limit).copied()
    }

    pub(super) fn requests(&self) -> BTreeMap<u8, u64> {
        self.0.lock().requests.clone()
    }

    fn draw_at<T: Default>(&self, point: FaultPoint, draw: impl FnOnce(Odds, &mut SmallRng) -> T) -> T {
        let Some((faults, rng)) = &mut self.0.lock().faults else { return T::default() };
        let odds = match point {
            FaultPoint::Request(_) => faults.request,
            FaultPoint::Reply => faults.reply,
            FaultPoint::Batch => faults.batch,
            FaultPoint::Acknowledgement => faults.acknowledgement,
            FaultPoint::Sweep => faults.sweep,
        };
        draw(odds, rng)
    }
}

impl Cluster {
    /// Starts to inject delays and failures at the fault points, with probabilities drawn from the seed.
    pub(crate) fn start_point_faults(&self) {
        let mut rng = self.world().rng("fault points");
        let faults = PointFaults {
            request: Odds::draw(&mut rng, 100),
            reply: Odds::draw(&mut rng, 0),
            // These failures are rarer, because each breaks a connection.
            batch: Odds::draw(&mut rng, 10),
            acknowledgement: Odds::draw(&mut rng, 10),
            sweep: Odds::draw(&mut rng, 0),
        };
        self.world().parameter("fault_points", faults);
        self.shared.injector.0.lock().faults = Some((faults, rng));
    }

    /// Delays the next `count` times that any node reaches `point`. It replaces an earlier call.
    pub fn delay_next(&self, count: u32, point: FaultPoint, delay: Duration) {
        self.shared.injector.0.lock().directed = Some((point, count, delay));
    }

    pub(crate) fn stop_point_faults(&self) {
        self.shared.injector.0.lock().faults = None;
    }

    /// Lowers about half of the limits to values drawn from the seed.
    pub(crate) fn lower_limits(&self) {
        let mut rng = self.world().rng("limits");
        let lower = |(limit, most): (Limit, usize)| {
            rng.random::<bool>().then(|| (limit, rng.random_range(most.div_ceil(8)..=most)))
        };
        let limits: BTreeMap<Limit, usize> = LIMITS.into_iter().filter_map(lower).collect();
        self.world().parameter("lowered_limits", format!("{limits:?}"));
        self.shared.injector.0.lock().limits = limits;
    }
}
