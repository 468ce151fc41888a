//! Warnings about one node that need an operator's attention, with suggested fixes.

use serde::{Deserialize, Serialize};

use super::Status;
use super::routing::listed;
use crate::base::advice::{ROLLING_RESTART, bring_back};
use crate::base::certificate::NOTICE_MS;
use crate::base::memory_plan::MemoryPlan;
use crate::cluster::configuration::ClusterConfig;
use crate::cluster::lock_group::{LockStatus, STATE_BYTES_LIMIT};
use crate::replica::error::CacheError;

/// The cause in a [`refusal_warning`], by which the overview recognises it.
pub(crate) const REFUSAL: &str = "ordinary commands are refused";
/// A source counts as behind once a write has waited this long for it.
const SOURCE_WAIT_MS: u64 = 60_000;
/// The lock group counts as unavailable after this time, which is longer than an election.
const LEADERLESS_MS: u64 = 5_000;

/// A problem that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Warning {
    /// What is wrong, as a sentence without its full stop.
    pub cause: String,
    /// What to do about it.
    pub action: String,
}

impl Warning {
    pub(crate) fn new(cause: impl Into<String>, action: impl Into<String>) -> Self {
        Self { cause: cause.into(), action: action.into() }
    }
}

/// Returns the warning for a port that is open to the network without authentication.
pub(crate) fn unprotected(door: &str) -> Warning {
    let action = match door {
        "redis" => "Set --redis-users-file or --redis-password-file, or bind the port to loopback.",
        _ => "Set --admin-token-file, or bind the port to loopback and use --metrics for monitoring.",
    };
    Warning::new(
        format!("the {door} port accepts remote clients without authentication"),
        format!("{action} Give the clients their credentials first. {ROLLING_RESTART}"),
    )
}

/// Returns the warning of a node that cannot connect to another running node. It names neither of them, so that the
/// overview can recognise it, and shows it once for all nodes.
pub(crate) fn broken_link() -> Warning {
    Warning::new(
        "there is no connection to some running nodes, so their published messages and rate limit counts are missed",
        "Let all nodes reach each other's peer port, also those of weight 0. `rumour members` on an affected node \
         shows the others as suspect.",
    )
}

/// Returns the warning of a node at which ordinary commands fail with `error`.
pub(crate) fn refusal_warning(error: &CacheError) -> Warning {
    Warning::new(REFUSAL, format!("The clients get this error: {error}."))
}

/// Returns the warning for a node whose settings may get it killed.
pub(crate) fn memory_warning(plan: &MemoryPlan, owns_nothing: bool) -> Option<Warning> {
    if plan.entries.is_none() && !owns_nothing {
        return Some(Warning::new(
            "the cache has no memory limit, so it never evicts and can grow until it is killed",
            "Set --max-memory to a size such as 512mb, or remove a setting of 0.",
        ));
    }
    let available = plan.available.filter(|_| !plan.fits())?;
    Some(Warning::new(
        format!(
            "a full cache and its buffers need more than the {} MiB that the node has, so it may be killed",
            available >> 20
        ),
        "Lower --max-memory, --near-memory and --max-value-size, remove them to use the defaults, or give the node more memory.",
    ))
}

/// Returns the warning for chosen limits of the clients' buffers or of scripts that do not fit beside the entries.
#[cfg(feature = "redis")]
pub(crate) fn buffer_warning(plan: &MemoryPlan, client_bytes: usize, script_bytes: usize) -> Option<Warning> {
    let is_raised = client_bytes > plan.clients || script_bytes > plan.command;
    let spare = plan.available.and(plan.spare)?;
    (is_raised && client_bytes.saturating_add(script_bytes) as u64 > spare).then(|| {
        Warning::new(
            format!(
                "clients may use more than the {} MiB that a full cache leaves, so the node may be killed",
                spare >> 20
            ),
            "Lower --maxmemory-clients, --lua-memory-limit or --max-memory, or give the node more memory.",
        )
    })
}

impl Status {
    /// Returns whether the reporting node has [weight 0](crate::NodeBuilder::own_nothing).
    #[must_use]
    pub fn owns_nothing(&self) -> bool {
        self.members.iter().any(|member| member.node == self.node && member.weight == Some(0))
    }

    /// Returns the expiry time of each certificate, by port: `peers`, `redis` and `admin`.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = (&str, u64)> {
        let doors =
            self.doors.iter().filter_map(|(name, door)| Some((name.as_str(), door.certificate.as_ref()?)));
        let all = self.certificate.iter().map(|certificate| ("peers", certificate)).chain(doors);
        all.map(|(name, certificate)| (name, certificate.expires_ms))
    }

    /// Returns the warnings that the parts of the node have reported, and those that follow from the other fields.
    pub(crate) fn find_warnings(&self, now_ms: u64) -> Vec<Warning> {
        let mut warnings = self.warnings.clone();
        let open = self.doors.iter().filter(|(_, door)| door.is_unprotected);
        warnings.extend(open.map(|(name, _)| unprotected(name)));
        for (door, expires_ms) in self.certificates() {
            let when = match expires_ms.checked_sub(now_ms) {
                None => "has expired",
                Some(left_ms) if left_ms <= NOTICE_MS.unsigned_abs() => "expires within seven days",
                Some(_) => continue,
            };
            let action = "Replace the certificate files: the node reloads them automatically.";
            warnings.push(Warning::new(format!("the certificate of the {door} port {when}"), action));
        }
        let memory = &self.memory;
        if memory.max_bytes > 0
            && !memory.policy.evicts_any()
            && memory.used_bytes > memory.max_bytes / 10 * 9
        {
            let action = "Raise --max-memory on all nodes, delete keys or choose another --eviction, or writes \
                          will be refused.";
            warnings.push(Warning::new("memory is over 90 % of its limit", action));
        }
        if self.snapshots.as_ref().is_some_and(|snapshots| snapshots.error.is_some()) {
            let action = "`rumour status` on that node shows the reason. Then try `rumour snapshot create`.";
            warnings.push(Warning::new("the latest snapshot failed", action));
        }
        if self.snapshots.as_ref().is_some_and(|snapshots| snapshots.location_error.is_some()) {
            let action =
                "`rumour status` on that node shows the reason. Fix it, then run `rumour snapshot create`.";
            warnings.push(Warning::new("the snapshot location is not writable", action));
        }
        for (namespace, _) in self.sources.iter().filter(|(_, source)| source.oldest_ms > SOURCE_WAIT_MS) {
            let action = "Fix that database or bucket: `rumour status` on that node shows its error. Stop no \
                          node until the queue has drained.";
            warnings.push(Warning::new(
                format!("writes have waited over a minute for the source of {namespace}"),
                action,
            ));
        }
        if !self.silent_seeds.is_empty() {
            let seeds = self.silent_seeds.join(", ");
            warnings.push(Warning::new(
                format!("the start waits for {seeds}, which may have the cluster's data"),
                bring_back(&self.silent_seeds),
            ));
        }
        warnings.extend(self.locks.iter().flat_map(lock_warnings));
        warnings.extend(self.routing.iter().flat_map(|routing| routing.warnings(&self.members)));
        warnings
    }
}

/// Returns the warnings about a node's place in its cluster.
pub(crate) fn membership_warnings(cluster: &ClusterConfig) -> impl Iterator<Item = Warning> + use<> {
    let timed_out = cluster.is_ready_by_timeout().then(|| {
        let unreachable = cluster.unreachable_members();
        Warning::new(
            format!("readiness no longer waits for {}", listed(&unreachable)),
            format!("Stop no further node. {}", bring_back(&unreachable)),
        )
    });
    let not_full = cluster.members_without_full_replication().map(|nodes| {
        let action = if nodes.is_empty() {
            "Wait until all nodes run this release, are up and have copied the keys, and none is joining."
                .to_owned()
        } else {
            format!("Set --replicas all on {}. {ROLLING_RESTART}", listed(&nodes))
        };
        Warning::new("--replicas all is not in effect, because the cluster has not adopted it", action)
    });
    let raised = cluster.has_raised_replicas().then(|| {
        Warning::new(
            "every member keeps every key, because scripts or transactions have used keys with different hash tags",
            format!("Set --replicas all on every member, so that this outlasts a restart of all nodes. {ROLLING_RESTART}"),
        )
    });
    timed_out.into_iter().chain(not_full).chain(raised)
}

/// Returns a warning if the lock group does not serve this node.
pub(crate) fn lock_outage(locks: &LockStatus) -> Option<Warning> {
    if locks.leaderless_ms <= LEADERLESS_MS {
        return None;
    }
    let action = if locks.unreachable.is_empty() {
        "Check the network between the voters that `rumour locks` lists.".to_owned()
    } else {
        bring_back(&locks.unreachable)
    };
    Some(Warning::new("locks and strong keys are unavailable, because their group has no leader", action))
}

fn lock_warnings(locks: &LockStatus) -> Vec<Warning> {
    let mut warnings = Vec::from_iter(lock_outage(locks));
    let wait = "Wait until earlier leases have ended: `rumour locks` shows the time.";
    if locks.quarantine_ms > 0 {
        warnings.push(Warning::new("locks and elections of the Rust API are not granted yet", wait));
    }
    for prefix in locks.quarantined.keys() {
        warnings
            .push(Warning::new(format!("writes to the strong prefix {prefix:?} are in quarantine"), wait));
    }
    if locks.table.is_some_and(|table| table.keys_without_expiry > 0) {
        warnings.push(Warning::new(
            "some strong keys have no expiry, so as locks they can get a second holder after most nodes restart",
            "Give each lock an expiry, or set the namespace's ttl. Keep other data in a namespace with \
             lease_limit = \"0s\". `rumour locks` counts these keys.",
        ));
    }
    if locks.table.is_some_and(|table| table.bytes > STATE_BYTES_LIMIT as u64 / 10 * 9) {
        let action = "Delete strong keys and registers, or give them an expiry.";
        warnings.push(Warning::new("locks and strong keys take over 90 % of their limit", action));
    }
    for (prefix, node) in &locks.disputed {
        let cause = format!(
            "the strong prefix {prefix:?} is declared differently than at {node}, so its keys are refused"
        );
        warnings.push(Warning::new(
            cause,
            format!("Give all nodes the same strong namespaces. {ROLLING_RESTART}"),
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use crate::replica::error::NotReady;

    #[test]
    fn readiness_advises_no_restart_of_a_running_node() {
        let members = NotReady::MembersDown { nodes: vec!["c".parse().unwrap()] };
        let seeds = NotReady::SilentSeeds { seeds: vec!["c".to_owned()] };
        for text in [members.to_string(), seeds.to_string()] {
            assert!(text.contains("If c is running, fix the network and restart nothing."), "{text}");
            assert!(text.ends_with("`rumour forget c`"), "{text}");
        }
    }
}
