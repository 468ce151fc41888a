//! Arranges the settings in the help: `-h` shows the common ones, and `--help` adds the others by topic.

use clap::Arg;

/// The keys of the settings in the short help, which must fit two screens.
const COMMON: [&str; 11] = [
    "config",
    "preset",
    "name",
    "listen",
    "seeds",
    "bootstrap_expect",
    "redis",
    "admin",
    "key_file",
    "max_memory",
    "snapshots",
];

/// Each heading, and the prefixes of its keys.
const TOPICS: [(&str, &[&str]); 11] = [
    ("Cluster", &["cluster", "replicas", "zone", "weight"]),
    ("Network between peers", &["advertise", "congestion_", "segmentation_", "sync_", "cert_", "ca_"]),
    ("Redis port", &["redis_", "protected_", "maxmemory_clients", "client_", "lua_", "notify_"]),
    ("Sentinel port", &["sentinel"]),
    ("Admin and metrics ports", &["admin_", "metrics"]),
    ("Memory and disk", &["max_value_", "max_collection_", "eviction", "near_", "disk", "max_disk"]),
    ("Failures and stops", &["rebalance_", "accept_loss_", "handover_", "stay_after_", "left_"]),
    ("Routing", &["route", "partition"]),
    ("Locks", &["lease_", "max_nodes"]),
    ("Snapshots", &["snapshot_"]),
    ("Logs and traces", &["otlp", "trace_", "log"]),
];

pub(super) const AFTER_SHORT: &str = "These are the common settings. `--help` lists all of them.";
pub(super) const AFTER_LONG: &str = "A flag overrides its variable, which overrides the configuration file.";

/// Moves a setting that is not common from the short help to its heading in the long help.
pub(super) fn arrange(arg: Arg) -> Arg {
    let key = arg.get_id().as_str();
    if COMMON.contains(&key) {
        return arg;
    }
    let topic = TOPICS.iter().find(|(_, prefixes)| prefixes.iter().any(|prefix| key.starts_with(*prefix)));
    let heading = topic.map(|(heading, _)| *heading);
    // The manual page describes a flag that the short help hides only if it has a long help.
    let help = arg.get_help().cloned().unwrap_or_default();
    arg.help_heading(heading).hide_short_help(true).long_help(help)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::settings::written::definitions;

    #[test]
    fn every_setting_is_common_or_has_a_heading() {
        let definitions = definitions();
        let without = definitions.get_arguments().filter(|arg| arg.get_help_heading().is_none());
        assert_eq!(Vec::from_iter(without.map(|arg| arg.get_id().as_str())), COMMON);
    }
}
