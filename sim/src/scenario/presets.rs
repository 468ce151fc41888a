//! Scenarios that need no script of their own. Clients work through random partitions and crashes, and the
//! healed cluster must pass the general checks.

use crate::harness::prelude::*;

pub(super) const PARTITION: Scenario = Scenario {
    name: "partition",
    summary: "the network is repeatedly partitioned while both sides write, then healed",
    evidence: &[WRITES_ON_BOTH_SIDES, CONFLICT, CUT_DATAGRAM, LOST_DATAGRAM],
    ..Scenario::on(5, |world, nodes| {
        let cuts = Some(Cuts { count_max: 3, after_ms: 500..8_000, lasting_s_max: 30 });
        Box::pin(Preset { cuts, ..NO_FAULTS }.run(world, nodes))
    })
    .down_to(2)
};

pub(super) const CRASH: Scenario = Scenario {
    name: "crash",
    summary: "nodes crash, lose their data and restart under the same name",
    evidence: &[LOST_ENTRY, WRITE],
    script: |world, nodes| Box::pin(Preset { has_crashes: true, ..NO_FAULTS }.run(world, nodes)),
    ..PARTITION
};

/// Contributions that reached a survivor must remain, nothing may count twice, and a new incarnation's share
/// of a counter must not be mistaken for an earlier one.
pub(super) const AMNESIA: Scenario = Scenario {
    name: "amnesia",
    summary: "nodes that write counters and collections crash, lose their data and restart under the same \
              name",
    evidence: &[LOST_ENTRY, CONTRIBUTION],
    script: |world, nodes| {
        let workload: Adjust = |settings, rng| {
            settings.collections.permille = rng.random_range(600..=1000);
            settings.collections.only_grows = true;
            settings.flush_permille = 0;
            settings.pause_ms_max = rng.random_range(20..=150);
        };
        Box::pin(Preset { workload, has_crashes: true, ..NO_FAULTS }.run(world, nodes))
    },
    ..CRASH
};

pub(super) const LARGE: Scenario = Scenario {
    name: "large",
    summary: "nearly every entry is too large for one message and is sent in parts, while nodes crash and \
              links fail",
    evidence: &[RECEIVED_PART, HANDED_ENTRY, LOST_ENTRY, CONTRIBUTION, CUT_DATAGRAM],
    ..Scenario::on(4, |world, nodes| {
        let preset = Preset {
            stream: "large",
            whole_entry_bytes: Some(100..=1_500),
            workload: |settings, rng| {
                settings.collections.permille = rng.random_range(300..=700);
                settings.keys = rng.random_range(10..=60);
            },
            cuts: Some(Cuts { count_max: 2, after_ms: 500..4_000, lasting_s_max: 15 }),
            has_crashes: true,
            ..NO_FAULTS
        };
        Box::pin(preset.run(world, nodes))
    })
    .down_to(2)
};

/// No expired value may reappear, and the nodes must eventually agree on which keys have expired.
pub(super) const EXPIRY: Scenario = Scenario {
    name: "expiry",
    summary: "keys of all types expire on nodes with skewed clocks, during partitions",
    evidence: &[WRITE, CONTRIBUTION, EXPIRED_KEY],
    script: |world, nodes| {
        let preset = Preset {
            stream: "clocks",
            has_skew: true,
            workload: |settings, rng| {
                settings.ttl_ms_max = rng.random_range(200..=3_000);
                settings.keys = rng.random_range(5..=40);
                settings.collections.permille = rng.random_range(200..=600);
                settings.collections.expires = true;
            },
            cuts: Some(Cuts { count_max: 3, after_ms: 500..5_000, lasting_s_max: 12 }),
            ..NO_FAULTS
        };
        Box::pin(preset.run(world, nodes))
    },
    ..PARTITION
};

const HANDED_ENTRY: Evidence =
    Evidence::new("an entry that sync left to replication", |report| report.figures.entries_handed > 0);
const EXPIRED_KEY: Evidence =
    Evidence::new("an expiry that took effect", |report| report.figures.expired > 0);

type Adjust = fn(&mut WorkloadSettings, &mut SmallRng);

struct Preset {
    /// The name of the random stream for message sizes, clocks and partitions. Changing it changes the run of
    /// every seed.
    stream: &'static str,
    whole_entry_bytes: Option<RangeInclusive<usize>>,
    has_skew: bool,
    workload: Adjust,
    cuts: Option<Cuts>,
    /// Whether nodes crash and restart, after the partitions.
    has_crashes: bool,
}

/// Partitions that follow one another.
struct Cuts {
    count_max: u32,
    /// The pause before each.
    after_ms: Range<u64>,
    lasting_s_max: u64,
}

const NO_FAULTS: Preset = Preset {
    stream: "cuts",
    whole_entry_bytes: None,
    has_skew: false,
    workload: |_, _| {},
    cuts: None,
    has_crashes: false,
};

impl Preset {
    async fn run(self, world: World, nodes: usize) -> Figures {
        let mut rng = world.rng(self.stream);
        let mut tuning = Tuning::default();
        if let Some(bytes) = self.whole_entry_bytes {
            tuning.whole_entry_bytes = rng.random_range(bytes);
            world.parameter("whole_entry_bytes", tuning.whole_entry_bytes);
        }
        let cluster = draw_cluster_tuned(&world, nodes, &tuning);
        if self.has_skew {
            skew_clocks(&cluster, &mut rng);
        }
        cluster.start_all().await;
        draw_links(&world);
        let workload = draw_workload_of(&cluster, self.workload);
        if let Some(cuts) = self.cuts {
            let count = rng.random_range(1..=cuts.count_max);
            world.parameter("cuts", count);
            for _ in 0..count {
                pass(&cluster, rng.millis(cuts.after_ms.clone())).await;
                cut_for_a_while(&cluster, &mut rng, Duration::from_secs(cuts.lasting_s_max)).await;
            }
        }
        if self.has_crashes {
            crash_and_restart(&cluster, &mut world.rng("crashes"), true).await;
        }
        let clock_error_ms = if self.has_skew { 2 * CLOCK_MS_MAX.unsigned_abs() } else { 0 };
        heal_and_check(&cluster, workload, Duration::from_millis(clock_error_ms)).await
    }
}
