//! Probes of one change of the members at a time: it happens when it is due, once, and moves only the data that
//! has to move.

use rumour::status::{BlockReason, Blocker};
use rumour::{Event, NodeId};

use super::stage::failed;
use super::*;
use crate::cluster::Meter;

/// The time in which a started node copies a small store and serves.
const SERVING_BOUND: Duration = Duration::from_secs(4);
/// The time in which the members agree on a change that is due, and move the slots.
const CHANGE_BOUND: Duration = Duration::from_secs(5);
/// A heartbeat that another node passes on late can restart the failure detector, which then waits for five intervals
/// of its initial second. Its ticks and the view's minimum silence add two seconds.
const SUSPICION_BOUND: Duration = Duration::from_secs(9);
/// The time in which the connections to a silent node fail.
const DOWN_BOUND: Duration = Duration::from_secs(12);
/// The transport's default. No connection that nobody probes fails sooner.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The way in which a long outage ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Removed,
    Forgotten,
    /// The member is in maintenance, and is removed only when that ends.
    Maintained,
}

fn state_at(stage: &Stage, observer: usize, member: usize) -> Option<MemberState> {
    let members = stage.cluster.engine(observer)?.members();
    members.into_iter().find(|one| one.node.as_str() == node_name(member)).map(|one| one.state)
}

/// Describes another node at which the state of `member` fails the `test`.
fn dissenter(stage: &Stage, member: usize, test: impl Fn(Option<MemberState>) -> bool) -> Option<String> {
    stage.cluster.running_but(&[member]).into_iter().find_map(|node| {
        let state = state_at(stage, node, member);
        (!test(state)).then(|| format!("{} sees {} as {state:?}", node_name(node), node_name(member)))
    })
}

/// Checks that the other nodes have reported this many configurations, and no change of any other member.
fn check_only_change(stage: &Stage, meter: &Meter, member: usize, configurations: u64) -> Checked {
    const RULE: &str = "the change of one member affects no other";
    for node in stage.cluster.running_but(&[member]) {
        let events = meter.events(node);
        let configured = events.iter().filter(|event| matches!(event, Event::Configured(_))).count();
        require_in(RULE, "configurations", configured as u64, 1..=configurations)?;
        let is_about_other = |event: &&Event| match event {
            Event::MemberChanged { node, .. }
            | Event::MemberJoined { node, .. }
            | Event::MemberLeft { node } => node.as_str() != node_name(member),
            Event::SlotsSuspended { .. } | Event::SlotsLost { .. } => true,
            _ => false,
        };
        let other = events.iter().find(is_about_other);
        require(other.is_none(), RULE, || format!("{}: {other:?}", node_name(node)))?;
    }
    Ok(())
}

/// Starts a node, and checks that it serves soon.
async fn start_serving(stage: &Stage, node: usize) -> Checked {
    stage.start(node).await?;
    let engine = stage.engine(node)?;
    let joining = || (!engine.is_serving()).then(|| node_name(node));
    stage.within("a started node serves promptly", SERVING_BOUND, joining).await?;
    let unaware = || dissenter(stage, node, |state| state == Some(MemberState::Healthy));
    stage.within("peers notice promptly that a node serves", SERVING_BOUND, unaware).await
}

async fn await_change(stage: &Stage, due_in: Duration, written: &[Written]) -> Checked {
    let rule = "a change of the members happens when it is due";
    stage.within(rule, due_in + CHANGE_BOUND, || stage.unsettled()).await?;
    stage.within("moved slots keep their data", Duration::ZERO, || stage.undelivered(written)).await
}

/// A node that restarts under its name takes its former place at once, and copies its share of the data.
pub(super) async fn probe_restart(stage: &mut Stage) -> Checked {
    let [node, writer] = stage.pick();
    let written = stage.write_paced(writer, 60, 100).await?;
    let meter = stage.cluster.meter();
    // A stopped node leaves for good if all nodes own all keys, and hands over if the others are no majority.
    let copies = stage.cluster.owners().min(stage.setup.nodes);
    if copies >= 3 && stage.cluster.owners() < stage.cluster.len() && stage.rng.random() {
        let began = Instant::now();
        stage.cluster.stop(node).await.map_err(|error| failed("a healthy node stops cleanly", &error))?;
        require_elapsed("a healthy node stops promptly", began, Duration::ZERO..=SERVING_BOUND)?;
        let unaware = || dissenter(stage, node, |state| state.is_none());
        stage.within("peers notice a stop at once", Duration::from_secs(1), unaware).await?;
    } else {
        stage.cluster.crash(node);
    }
    sleep(stage.rng.millis(0..2_000)).await;
    start_serving(stage, node).await?;
    await_change(stage, Duration::ZERO, &written).await?;
    check_only_change(stage, &meter, node, 1)?;
    let change = stage.engine(writer)?.configuration_history().pop();
    let is_restart = change
        .as_ref()
        .is_some_and(|change| change.restarted.iter().map(NodeId::as_str).eq([&node_name(node)]));
    require(is_restart, "the history lists every change of the members", || format!("{change:?}"))?;
    if stage.is_full() {
        return Ok(());
    }
    let status = stage.engine(node)?.status();
    // The node syncs with all its peers at once, and each of them with the node.
    let most = 2 * stage.setup.nodes as u64 * (status.keys + status.tombstones);
    meter.read().require("a restart moves only the restarted node's data", Count::SyncSent, 0..=most)
}

/// A new node is admitted after its trial period, and later leaves without being suspected.
pub(super) async fn probe_join_and_leave(stage: &mut Stage) -> Checked {
    let ([writer], spare) = (stage.pick(), stage.setup.nodes);
    let written = stage.write_paced(writer, 60, 100).await?;
    let (meter, began, status) = (stage.cluster.meter(), Instant::now(), stage.engine(writer)?.status());
    let trial = stage.cluster.tuning().rebalance_after;
    let is_new = !stage.cluster.has_started(spare);
    start_serving(stage, spare).await?;
    await_change(stage, trial, &written).await?;
    // In the cluster's first minute, new nodes are admitted sooner.
    if is_new && status.uptime_s > 65.0 {
        require_elapsed("a new node is on trial first", began, trial..=Duration::MAX)?;
    }
    check_only_change(stage, &meter, spare, 1)?;
    stage.settle().await?;

    let (meter, began) = (stage.cluster.meter(), Instant::now());
    let mut written = written;
    written.extend(stage.write_burst(spare, 20, 100)?);
    stage.leave(spare).await?;
    require_elapsed("a healthy node leaves promptly", began, Duration::ZERO..=CHANGE_BOUND)?;
    let unaware = || dissenter(stage, spare, |state| state.is_none());
    stage.within("peers notice a stop at once", Duration::from_secs(1), unaware).await?;
    await_change(stage, Duration::ZERO, &written).await?;
    check_only_change(stage, &meter, spare, 1)
}

/// A node crashes or is cut off. The others notice, keep serving, and remove it neither early nor late.
pub(super) async fn probe_long_outage(stage: &mut Stage) -> Checked {
    let [away, other] = stage.pick();
    let mut written = stage.write_paced(other, 40, 100).await?;
    let (others, engine) = (stage.cluster.running_but(&[away]), stage.engine(other)?);
    let (name, rebalance_after) =
        (stage.engine(away)?.node().clone(), stage.cluster.tuning().rebalance_after);
    let ending = [Ending::Removed, Ending::Removed, Ending::Forgotten, Ending::Maintained]
        [stage.rng.random_range(0..4)];
    let mut due_after = rebalance_after;
    if ending == Ending::Maintained {
        due_after += DOWN_BOUND + 2 * CHANGE_BOUND;
        engine
            .maintain(name.clone(), due_after)
            .await
            .map_err(|error| failed("a healthy cluster accepts a maintenance request", &error))?;
    }
    let (meter, began) = (stage.cluster.meter(), Instant::now());
    let is_cut_off = ending != Ending::Forgotten && stage.rng.random();
    if is_cut_off {
        stage.cluster.cut(Cut::BothWays, &[away], &others);
    } else {
        stage.cluster.crash(away);
    }
    check_detection(stage, away, began).await?;
    let key = stage.name("during-outage");
    stage.cache(other)?.with(Consistency::Quorum).set(key.clone(), "value").await?;
    written.push(Written { key, value: "value".into() });
    if is_cut_off {
        check_isolated(stage, away, began).await?;
    }
    if ending == Ending::Forgotten {
        engine.forget(&name).map_err(|error| failed("a member that is down can be forgotten", &error))?;
        due_after = Duration::ZERO;
    }
    let (rule, left) = (
        "a member that is down is removed when that is due",
        match ending {
            Ending::Maintained => due_after.saturating_sub(began.elapsed()),
            _ => due_after,
        },
    );
    stage.within(rule, left + CHANGE_BOUND, || stage.unsettled_among(&others)).await?;
    require_elapsed(rule, began, due_after.saturating_sub(stage.trips(2))..=Duration::MAX)?;
    check_only_change(stage, &meter, away, 1)?;

    if is_cut_off {
        stage.cluster.join_sides();
    } else {
        stage.start(away).await?;
    }
    let unaware = || dissenter(stage, away, |state| state == Some(MemberState::Healthy));
    stage.within("a node that returns is reconnected soon", DOWN_BOUND, unaware).await?;
    await_change(stage, rebalance_after, &written).await
}

/// Checks that all nodes suspect a silent member and then count it as down, and that they count its copies as missing.
async fn check_detection(stage: &Stage, silent: usize, began: Instant) -> Checked {
    let trusting =
        || dissenter(stage, silent, |state| matches!(state, Some(MemberState::Suspect | MemberState::Down)));
    stage.within("a silent member is suspected soon", SUSPICION_BOUND, trusting).await?;
    let coverage = stage.engine(stage.cluster.running_but(&[silent])[0])?.coverage();
    let copies = stage.cluster.owners().min(stage.setup.nodes) as u64;
    let is_counted = coverage.is_some_and(|counted| {
        counted.short > 0 && counted.ownerless == 0 && counted.copies_min == copies - 1
    });
    require(is_counted, "missing copies are counted", || format!("{coverage:?}"))?;
    let rule = "a silent member is down after the suspicion time";
    stage
        .within(rule, DOWN_BOUND, || dissenter(stage, silent, |state| state == Some(MemberState::Down)))
        .await?;
    require_elapsed(rule, began, stage.cluster.tuning().suspicion..=Duration::MAX)
}

/// Checks that a node without peers reports whom it lacks, and refuses quorum operations without waiting.
async fn check_isolated(stage: &Stage, node: usize, cut_at: Instant) -> Checked {
    const RULE: &str = "an isolated node refuses quorum operations at once";
    let cache = stage.cache(node)?;
    let unreported = || {
        let blocked = cache.engine().status().membership.blocked;
        let names_all = |blocker: &Blocker| {
            blocker.reason == BlockReason::NoMajority && blocker.nodes.len() == stage.setup.nodes - 1
        };
        (!blocked.as_ref().is_some_and(names_all)).then(|| format!("{blocked:?}"))
    };
    // The others notice sooner if they probe this node as their primary. It must wait until its connections fail.
    let bound = IDLE_TIMEOUT.saturating_sub(cut_at.elapsed()) + Duration::from_secs(4);
    stage.within("an isolated node reports whom it lacks", bound, unreported).await?;
    let (began, quorum) = (Instant::now(), cache.with(Consistency::Quorum));
    for outcome in [quorum.get("isolated").await.map(drop), quorum.set("isolated", "value").await.map(drop)] {
        require(matches!(outcome, Err(CacheError::NoQuorum { .. })), RULE, || format!("{outcome:?}"))?;
    }
    require_elapsed(RULE, began, Duration::ZERO..=Duration::ZERO)
}
