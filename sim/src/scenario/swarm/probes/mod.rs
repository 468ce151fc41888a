//! Progress checks. Under overlapping faults almost any delay or repair is legitimate, and anti-entropy hides
//! the failure of every other mechanism. A probe therefore does one thing to a healthy cluster, and bounds the
//! time and the work that follow.
//!
//! Each probe starts on a settled cluster, and a seed runs a few of them in a random order.

mod bandwidth;
mod collection;
mod eviction;
mod idle;
mod invalidation;
mod losses;
mod membership;
mod policies;
mod replication;
mod sequential;
mod stage;

use self::stage::{Stage, Written, require_elapsed};
use crate::check::require;
use crate::harness::prelude::*;
pub(super) use idle::check_quiet;

const PROBES_PER_RUN: usize = 7;

#[derive(Debug, Clone, Copy)]
enum Probe {
    Sequential,
    Reuse,
    Replication,
    Bandwidth,
    ForeignWrites,
    ReadRepair,
    ShortOutage,
    Overflow,
    Invalidation,
    Collection,
    Idle,
    Restart,
    JoinAndLeave,
    LongOutage,
    HotKeys,
    Purge,
    FutureStamps,
    ForcedOut,
    DoubleRestart,
    Suspension,
}

impl Probe {
    /// Returns the probes that suit a cluster. Those that suit only few clusters are listed twice.
    fn suiting(stage: &Stage) -> Vec<Self> {
        let mut probes = vec![
            Self::Sequential,
            Self::Invalidation,
            Self::Replication,
            Self::ReadRepair,
            Self::ShortOutage,
            Self::Overflow,
            Self::Idle,
            Self::Restart,
            Self::JoinAndLeave,
            Self::LongOutage,
            Self::DoubleRestart,
        ];
        match stage.setup.tombstones_limit {
            Some(_) => probes.extend([Self::ForcedOut; 2]),
            None => probes.push(Self::Collection),
        }
        if stage.is_full() {
            probes.extend([Self::HotKeys, Self::Purge].repeat(2));
        } else {
            probes.extend([Self::FutureStamps, Self::Bandwidth]);
            if stage.cluster.owners() < stage.setup.nodes {
                probes.extend([Self::ForeignWrites; 2]);
            }
        }
        if (stage.setup.nodes, stage.cluster.owners()) == (5, 3) {
            probes.extend([Self::Suspension; 2]);
        }
        probes
    }

    fn injects_fault(self) -> bool {
        use Probe::{Bandwidth, Collection, HotKeys, Idle, Invalidation, Replication, Reuse, Sequential};
        !matches!(
            self,
            Sequential | Reuse | Replication | Bandwidth | Invalidation | Collection | Idle | HotKeys
        )
    }

    async fn run(self, stage: &mut Stage) -> Checked {
        match self {
            Self::Sequential => sequential::probe(stage).await,
            Self::Reuse => sequential::probe_reuse(stage).await,
            Self::Replication => replication::probe_delivery(stage).await,
            Self::Bandwidth => bandwidth::probe(stage).await,
            Self::ForeignWrites => replication::probe_foreign_writes(stage).await,
            Self::ReadRepair => replication::probe_read_repair(stage).await,
            Self::ShortOutage => replication::probe_short_outage(stage).await,
            Self::Overflow => replication::probe_overflow(stage).await,
            Self::Invalidation => invalidation::probe(stage).await,
            Self::Collection => collection::probe(stage).await,
            Self::Idle => idle::probe(stage).await,
            Self::Restart => membership::probe_restart(stage).await,
            Self::JoinAndLeave => membership::probe_join_and_leave(stage).await,
            Self::LongOutage => membership::probe_long_outage(stage).await,
            Self::HotKeys => eviction::probe_hot_keys(stage).await,
            Self::Purge => eviction::probe_purge(stage).await,
            Self::FutureStamps => replication::probe_future_stamps(stage).await,
            Self::ForcedOut => collection::probe_forced_out(stage).await,
            Self::DoubleRestart => losses::probe_double_restart(stage).await,
            Self::Suspension => losses::probe_suspension(stage).await,
        }
    }
}

/// Which of the probes that suit the seed's cluster are run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    Drawn,
    All,
}

/// Runs probes on new clusters. No other cluster may be running.
pub(super) async fn run(world: &World, selection: Selection) {
    world.network().heal();
    let mut stage = Stage::draw(world);
    let report =
        |checked: Checked| checked.unwrap_or_else(|Broken { rule, detail }| world.violation(rule, detail));
    report(run_on(&mut stage, selection).await);
    stage.cluster.end().await;
    world.network().heal();
    report(policies::probe(world).await);
}

async fn run_on(stage: &mut Stage, selection: Selection) -> Checked {
    let mut probes = Probe::suiting(stage);
    stage.found().await?;
    if stage.is_full() {
        eviction::fill(stage).await?;
    }
    if selection == Selection::Drawn {
        probes.shuffle(&mut stage.rng);
        probes.truncate(PROBES_PER_RUN - 1);
        probes.insert(stage.rng.random_range(0..PROBES_PER_RUN), Probe::Reuse);
    } else {
        probes.push(Probe::Reuse);
    }
    stage.cluster.world().parameter("probes", format!("{probes:?}"));
    for probe in probes {
        stage.settle().await?;
        stage.cluster.world().trace().note(format_args!("probe {probe:?}"));
        let named = |broken: Broken| Broken { detail: format!("{probe:?}: {}", broken.detail), ..broken };
        stage.has_had_faults |= probe.injects_fault();
        stage.has_routed |= matches!(probe, Probe::Reuse | Probe::Bandwidth);
        probe.run(stage).await.map_err(named)?;
    }
    stage.settle().await?;
    stage.cluster.check_outcome();
    Ok(())
}
