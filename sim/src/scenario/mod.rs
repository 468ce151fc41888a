//! The scenarios that the binary offers. Each lists the situations that a sweep must reach to count as a real
//! test.

mod any_node;
mod busy_keys;
mod churn;
mod clock_jump;
mod clock_step;
mod costs;
mod deletes;
mod dependants;
mod deployments;
mod deposed_leader;
mod disk;
mod divergent_views;
mod eviction;
pub(crate) mod evidence;
mod figures;
mod flapping;
mod formation;
mod former_owners;
mod forwarding;
mod founder;
mod full_cache;
mod functions;
mod graceful;
mod held_batch;
mod idle_expiry;
mod invalidation;
mod join;
mod key_memory;
mod key_model;
mod large_keys;
mod last_copy;
mod late;
mod leases;
mod leave;
mod loading;
mod lock_links;
mod locks;
mod lone_writer;
mod maintenance;
mod minority;
mod moving;
mod near_copies;
mod network;
mod notices;
mod one_server;
mod overfull;
mod overlapping;
mod overtaken_copy;
mod placement;
mod presets;
mod quorum;
mod rate_limits;
mod removal;
mod restless;
mod rewind;
mod rollout;
mod routing;
mod silent;
mod skew;
mod slow_links;
mod slow_stop;
mod snapshots;
mod sources;
mod swarm;
mod traces;
mod transfer;
mod units;
mod variant;
mod wide_skew;

use std::pin::Pin;

use crate::excerpt::Excerpt;
use crate::features::Features;
use crate::report::Report;
use crate::runner::{RunError, Settings, World};
pub use figures::Figures;
pub use minority::SideTally;
pub use variant::Variant;

/// The name of the parameter in which a run reports how often it reached each possible situation, including
/// zero counts.
pub(crate) const MET: &str = "met";
/// The name of the parameter that lists the features of a swarm run.
pub(crate) const FEATURES: &str = "features";
/// The name of the parameter that lists those features that the run has exercised.
pub(crate) const EXERCISED: &str = "exercised";

/// A named script that runs with a given number of nodes.
pub struct Scenario {
    /// The name used on the command line.
    pub name: &'static str,
    /// One line for `rumour-sim list`.
    pub summary: &'static str,
    /// The default number of nodes.
    pub nodes_default: usize,
    /// The minimum number of nodes.
    pub nodes_min: usize,
    /// The situations that at least one run of a sweep must reach. Otherwise the sweep tested nothing, and
    /// fails.
    pub evidence: &'static [Evidence],
    /// The script, which takes the world and the number of nodes.
    pub script: fn(World, usize) -> Script,
}

/// A running scenario. It stays on the thread that it was started on.
pub type Script = Pin<Box<dyn Future<Output = Figures>>>;

/// A situation that a scenario is meant to provoke.
pub struct Evidence {
    /// A description that completes the sentence "no run of this sweep covered …".
    pub what: &'static str,
    /// Returns whether a run reached the situation.
    pub met: fn(&Report) -> bool,
}

impl Evidence {
    const fn new(what: &'static str, met: fn(&Report) -> bool) -> Self {
        Self { what, met }
    }
}

/// Returns every scenario, in the order of `rumour-sim list`.
pub fn all() -> &'static [Scenario] {
    // A constant would be inlined, and each calling crate would compile all scenarios again.
    static ALL: &[Scenario] = &[
        presets::PARTITION,
        presets::CRASH,
        presets::LARGE,
        deletes::SCENARIO,
        removal::absence::SCENARIO,
        removal::absent_owner::SCENARIO,
        removal::replacement::SCENARIO,
        removal::reuse::SCENARIO,
        removal::only_owner::SCENARIO,
        removal::unseen::SCENARIO,
        removal::late_expiry::SCENARIO,
        removal::waiting_sweep::SCENARIO,
        removal::churn::SCENARIO,
        loading::SCENARIO,
        invalidation::SCENARIO,
        dependants::SCENARIO,
        notices::SCENARIO,
        snapshots::SCENARIO,
        disk::SCENARIO,
        sources::SCENARIO,
        near_copies::SCENARIO,
        late::SCENARIO,
        held_batch::SCENARIO,
        transfer::SCENARIO,
        units::SCENARIO,
        join::SCENARIO,
        leave::SCENARIO,
        functions::SCENARIO,
        graceful::STALLED_LEAVE,
        graceful::RESTARTS,
        slow_stop::ALONE,
        slow_stop::OVERTAKEN,
        slow_stop::STRANDED,
        deployments::GRACEFUL,
        deployments::KILLED,
        deployments::BUSY,
        deployments::STOP_FIRST,
        deployments::SLOW,
        deployments::IN_FLIGHT,
        deployments::DISTANT,
        deployments::OVERDUE,
        rollout::CALM,
        rollout::PARTITIONED,
        rollout::ORPHANED,
        maintenance::SCENARIO,
        traces::SCENARIO,
        rewind::SCENARIO,
        skew::SCENARIO,
        eviction::SCENARIO,
        overfull::SCENARIO,
        full_cache::stale::STALE_OWNER,
        full_cache::stale::CRASHED_WRITER,
        full_cache::stale::STALE_SOURCE,
        full_cache::stale::STOPPED_OWNER,
        full_cache::stale::LATE_OWNER,
        full_cache::inherited_horizon::SCENARIO,
        full_cache::snapshot::SCENARIO,
        full_cache::absent::ORPHAN_DELTA,
        full_cache::absent::MISSED_START,
        full_cache::absent::ABSENT_KEY,
        full_cache::quorum_race::SCENARIO,
        full_cache::late_write::SCENARIO,
        full_cache::outage::BYSTANDER,
        full_cache::outage::NO_EVICTION,
        full_cache::outage::HOT_KEYS,
        full_cache::outage::REFILL,
        full_cache::replacement::SCENARIO,
        full_cache::restart::SCENARIO,
        full_cache::restart_in_outage::SCENARIO,
        full_cache::restart_in_outage::READY_IN_OUTAGE,
        full_cache::notices::SCENARIO,
        full_cache::scan::SCENARIO,
        full_cache::silence::SILENT_OWNER,
        full_cache::silence::FLOODED_SILENCE,
        full_cache::small_newcomer::SCENARIO,
        full_cache::overtaken_fill::SCENARIO,
        full_cache::kept_slots::SCENARIO,
        full_cache::slow_dials::SCENARIO,
        full_cache::spare_room::SCENARIO,
        divergent_views::SCENARIO,
        quorum::SCENARIO,
        quorum::SKEWED,
        quorum::AMNESIA,
        large_keys::SCENARIO,
        busy_keys::SCENARIO,
        slow_links::SCENARIO,
        flapping::SCENARIO,
        key_memory::SCENARIO,
        costs::SCENARIO,
        forwarding::SCENARIO,
        one_server::SCENARIO,
        any_node::SCENARIO,
        wide_skew::SCENARIO,
        minority::SCENARIO,
        placement::PLACEMENT,
        placement::REBALANCE,
        moving::SCENARIO,
        former_owners::SCENARIO,
        formation::SCENARIO,
        overlapping::TWO_DOWN,
        overlapping::DOWN_AND_RESTARTED,
        overlapping::DEAD_NEWCOMERS,
        overlapping::EMPTY_NEWCOMERS,
        overlapping::EXCUSED_ELSEWHERE,
        overlapping::FENCED,
        overlapping::DRAINED,
        last_copy::SCENARIO,
        last_copy::EVICTED,
        overtaken_copy::SCENARIO,
        lone_writer::REPLACED,
        lone_writer::EARLY,
        lone_writer::BROKEN_REPAIR,
        lone_writer::LOST,
        silent::SCENARIO,
        founder::SCENARIO,
        restless::SCENARIO,
        churn::ROLLING,
        churn::REPLACE,
        churn::FLAPPING,
        churn::ASYMMETRIC,
        presets::AMNESIA,
        presets::EXPIRY,
        idle_expiry::SCENARIO,
        rate_limits::SCENARIO,
        routing::ROUTING,
        routing::QUEUES,
        routing::GROUPS,
        routing::SCRIPTS,
        routing::MESSAGES,
        routing::HYPERLOGLOGS,
        routing::TURNS,
        routing::EXPIRIES,
        routing::failover::CRASHES,
        routing::failover::UNFINISHED_UNITS,
        routing::failover::PAUSES,
        routing::failover::BROKEN_LINKS,
        routing::failover::SIDES,
        routing::failover::FLUSHES,
        routing::one_redis::PAUSES,
        routing::one_redis::PARTITIONS,
        routing::one_redis::DELAYS,
        routing::one_redis::OVERLAPS,
        clock_jump::SCENARIO,
        clock_step::SCENARIO,
        network::SCENARIO,
        locks::FAULTS,
        locks::RESTARTS,
        locks::FORGETFUL_VOTER,
        locks::LOST_SESSION,
        deposed_leader::SCENARIO,
        locks::IDLE,
        lock_links::SCENARIO,
        leases::RESTARTS,
        swarm::PROBES,
        swarm::SCENARIO,
    ];
    ALL
}

/// Returns the scenario with this name.
pub fn find(name: &str) -> Option<&'static Scenario> {
    all().iter().find(|scenario| scenario.name == name)
}

impl Scenario {
    /// The base of a declaration, which adds the name, the summary and any evidence. The script needs at least `nodes`
    /// nodes, and gets as many by default.
    const fn on(nodes: usize, script: fn(World, usize) -> Script) -> Self {
        Self { name: "", summary: "", nodes_default: nodes, nodes_min: nodes, evidence: &[], script }
    }

    /// Allows fewer nodes than the default.
    const fn down_to(self, nodes_min: usize) -> Self {
        Self { nodes_min, ..self }
    }

    /// Runs the scenario once.
    ///
    /// # Errors
    /// See [`RunError`]. Violations are not errors, but part of the report.
    pub fn run(&self, nodes: usize, settings: Settings) -> Result<Report, RunError> {
        self.run_excerpt(nodes, settings, Excerpt::default(), false)
    }

    /// Runs the scenario once with only the faults in `excerpt`. If `keeps_story` is set, the report includes
    /// the script's actions and the changes of keys.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn run_excerpt(
        &self,
        nodes: usize,
        settings: Settings,
        excerpt: Excerpt,
        keeps_story: bool,
    ) -> Result<Report, RunError> {
        Variant::from(self).run_excerpt(nodes, settings, excerpt, keeps_story)
    }

    /// Like [`run_excerpt`](Self::run_excerpt), but ends the run at its first violation.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn run_to_violation(
        &self,
        nodes: usize,
        settings: Settings,
        excerpt: Excerpt,
    ) -> Result<Report, RunError> {
        Variant::from(self).run_to_violation(nodes, settings, excerpt)
    }

    /// Returns the scenario with exactly these features, or with those that each seed draws. Only `swarm` has features.
    pub fn with_features(&self, features: Option<Features>) -> Variant<'_> {
        Variant { scenario: self, features }
    }
}

impl std::fmt::Debug for Scenario {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scenario").field("name", &self.name).finish_non_exhaustive()
    }
}
