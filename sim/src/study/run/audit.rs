//! Looks inside the nodes, to find lost writes and to tell when the cluster has converged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour::{MemberState, Node};
use rumour_crdt::Entry;
use tokio::time::{Instant, sleep};

use super::Run;
use super::clients::Request;
use super::request::values_in;
use crate::study::figures::Topic;
use crate::study::plan::{KeyId, ValueKind};
use crate::study::timeline::Process;

/// Twice the default of `accept_loss_after`, which is the longest that a cluster waits by itself.
const CONVERGENCE_LIMIT: Duration = Duration::from_secs(600);
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_secs(1);
/// How often an audit repeats the reads that fail.
pub(super) const READ_RETRIES: usize = 60;

type Entries = BTreeMap<Bytes, Entry>;

/// Merges the entries of all running owners. A copy at a node of weight 0 never returns to them.
fn merged_entries(run: &Run) -> Entries {
    let mut merged = Entries::new();
    run.fleet.each_owner(|_, node| {
        for (key, entry) in node.export() {
            merged.entry(key).and_modify(|known| _ = known.merge(&entry)).or_insert(entry);
        }
    });
    merged
}

/// Waits until the membership is settled and each owner has what any node has now. Returns how long that took, or what
/// is still missing ten minutes after `deadline_from`. Clients may keep writing meanwhile.
pub(super) async fn converge(run: &Run, deadline_from: Instant) -> Result<Duration, String> {
    let (began, mut pending) = (Instant::now(), merged_entries(run));
    loop {
        let obstacle = unsettled(run).or_else(|| {
            pending = still_spreading(run, std::mem::take(&mut pending));
            pending.keys().next().map(|key| format!("the owners of {} differ", key.escape_ascii()))
        });
        match obstacle {
            None => return Ok(began.elapsed()),
            Some(obstacle) if Instant::now() >= deadline_from + CONVERGENCE_LIMIT => return Err(obstacle),
            Some(_) => sleep((began.elapsed() / 20).clamp(POLL_MIN, POLL_MAX)).await,
        }
    }
}

/// Returns `None` if the running nodes are ready, are exactly the members, and have no slots to move.
fn unsettled(run: &Run) -> Option<String> {
    let running = BTreeSet::from_iter(run.fleet.each(|_, node| node.engine().node().clone()));
    let find = |problem: &str, has_it: &dyn Fn(&Node) -> bool| {
        let found =
            run.fleet.each(|number, node| has_it(node).then_some(number)).into_iter().flatten().next();
        found.map(|number| format!("{} {problem}", run.plan.nodes[number].name))
    };
    let owners = BTreeSet::from_iter(run.fleet.each_owner(|_, node| node.engine().node().clone()));
    let has_other_members = |node: &Node| {
        let members =
            node.configuration().map(|known| known.members().iter().map(|one| one.node.clone()).collect());
        members.as_ref() != Some(&owners)
    };
    let sees_other_nodes = |node: &Node| {
        let healthy = node.members().into_iter().filter(|member| member.state == MemberState::Healthy);
        healthy.map(|member| member.node).collect::<BTreeSet<_>>() != running
    };
    (owners.is_empty().then(|| "no node that owns keys is running".to_owned()))
        .or_else(|| find("is not ready", &|node| node.engine().check_ready().is_err()))
        .or_else(|| {
            find(
                "has other members than the running nodes, which takes a majority to change",
                &has_other_members,
            )
        })
        .or_else(|| find("does not see all running nodes as healthy", &sees_other_nodes))
        .or_else(|| find("is still moving slots", &|node| node.status().slots.moving))
}

/// Returns the entries that some owner still lacks.
fn still_spreading(run: &Run, mut entries: Entries) -> Entries {
    let may_lack = run.record.lock().has_evicted;
    let (mut outdated, mut lacking, mut present) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    run.fleet.each_owner(|_, node| {
        let (engine, mut held) = (node.engine(), Entries::from_iter(node.export()));
        for (key, wanted) in entries.iter().filter(|(_, wanted)| !wanted.is_due(engine.now_ms())) {
            let own = held.get_mut(key);
            present
                .extend(own.as_ref().filter(|own| own.kind(engine.now_ms()).is_some()).map(|_| key.clone()));
            match own {
                _ if !engine.holds(key) => {}
                // A merge also reports a change if it only adds a former writer to the version vector.
                Some(own) => {
                    let version = own.version();
                    let _ = own.merge(wanted);
                    outdated.extend((own.version() != version).then(|| key.clone()));
                }
                None => lacking.extend((!may_lack).then(|| key.clone())),
            }
        }
    });
    // Owners may differ about a key that none of them shows, because they remove its tombstone at different times.
    entries.retain(|key, _| present.contains(key) && (outdated.contains(key) || lacking.contains(key)));
    entries
}

/// Looks for the writes that were lost with a node that has just gone down, before clients overwrite them.
pub(super) async fn after_shutdown(run: Arc<Run>) {
    let down_ms = run.now_ms();
    let owners = (0..run.plan.nodes.len()).filter(|node| run.plan.nodes[*node].owns_keys());
    sleep(run.plan.flight_time_max()).await;
    // A stopping node still hands its writes over, a paused one may have them in its socket, and a cluster that starts
    // may load a snapshot.
    let has = |process| owners.clone().any(|node| run.fleet.process(node) == process);
    while has(Process::Stopping) || run.fleet.has_paused_node() || !has(Process::Ready) {
        sleep(POLL_MAX / 10).await;
    }
    sleep(POLL_MIN).await;
    // If strong keys cannot be read now, the audit at the end reports that or finds the loss.
    let _ = find_lost_writes(&run, down_ms).await;
}

/// Marks the writes that were acknowledged before `before_ms` and that no running node has. The lock group keeps the
/// strong keys, so these are read as a client would. An error is the reason why that kept failing.
pub(super) async fn find_lost_writes(run: &Run, before_ms: u64) -> Result<(), String> {
    let keys = |workload: usize| {
        (0..run.plan.workloads[workload].keys).map(move |number| KeyId { workload, number })
    };
    let audited =
        (0..run.plan.workloads.len()).filter(|number| run.plan.workloads[*number].measures(Topic::Values));
    let (strong, ordinary): (Vec<_>, Vec<_>) = audited.partition(|number| run.is_strong(*number));
    let entries = merged_entries(run);
    for key in ordinary.into_iter().flat_map(keys) {
        let entry = entries.get(run.plan.key_name(key).as_bytes());
        compare(run, key, &values_in(entry, &run.plan.workloads[key.workload], run.now_ms()), before_ms);
    }
    drop(entries);
    let mut rng = run.world.rng("audit");
    let mut attempts = 0..READ_RETRIES;
    for key in strong.into_iter().flat_map(keys) {
        loop {
            match Request::own(key, 0, &mut rng).read(run).await {
                Ok((_, held)) => break compare(run, key, &[held], before_ms),
                Err(reason) if attempts.next().is_none() => return Err(reason),
                Err(_) => sleep(POLL_MAX).await,
            }
        }
    }
    Ok(())
}

fn compare(run: &Run, key: KeyId, held: &[Option<u64>], before_ms: u64) {
    let (mut record, now_ms) = (run.record.lock(), run.now_ms());
    for (field, held) in held.iter().enumerate() {
        let is_news = match run.plan.workloads[key.workload].kind {
            ValueKind::Counter => record.key(key).audit_counter(held.unwrap_or(0)),
            _ => record.key(key).audit(field, *held, (before_ms, now_ms)),
        };
        if is_news {
            record.events.note_loss(key, before_ms);
        }
    }
}
