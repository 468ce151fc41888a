//! Turns the settings into a node builder.

use std::net::Ipv4Addr;

use super::args::RunArgs;
use super::{SettingsError, prefixes, text_file, values};
use crate::replica::config::Tuning;
use crate::replica::report::status::warnings::no_memory_limit;
use crate::replica::snapshot::SnapshotSettings;
use crate::replica::store::disk::DiskSettings;
use crate::runtime::builder::NodeBuilder;
use crate::runtime::node::Node;

pub fn name(args: &RunArgs) -> Result<&str, SettingsError> {
    let name = args.name.as_deref();
    name.ok_or_else(|| SettingsError::usage("the node needs a name: give --name, for example --name cache-1"))
}

/// Returns a builder with all settings except the credentials.
pub fn builder(args: &RunArgs) -> Result<NodeBuilder, SettingsError> {
    let mut node = self_contained(args).name(name(args)?);
    if let Some(listen) = &args.listen {
        node = node.listen(values::with_host(listen, Ipv4Addr::UNSPECIFIED));
    }
    if let Some(advertise) = &args.advertise {
        node = node.advertise(advertise);
    }
    if let Some(nodes) = args.bootstrap_expect {
        node = node.bootstrap_expect(nodes);
    }
    match (&args.disk, args.max_disk, args.disk_write_rate.map(|rate| rate.as_u64())) {
        (Some(folder), Some(size), rate) => {
            node = node.disk(
                rate.into_iter().fold(DiskSettings::new(folder, size.as_u64()), DiskSettings::write_rate),
            );
        }
        (None, None, None) => {}
        _ => {
            return Err(SettingsError::usage(
                "a disk tier needs its folder and its size: --disk FOLDER --max-disk 20gb",
            ));
        }
    }
    if let Some(settings) = snapshot_settings(args)? {
        node = node.snapshots(settings);
    }
    for source in &args.sources {
        node = node.source(&source.namespace, source.open()?);
    }
    for seed in values::entries(&args.seeds) {
        node = node.seed(values::with_host(&seed, Ipv4Addr::LOCALHOST));
    }
    Ok(node)
}

/// Returns a builder with the settings that refer to nothing outside the node: no addresses, files or servers.
pub fn self_contained(args: &RunArgs) -> NodeBuilder {
    let mut node = Node::builder();
    if let Some(cluster) = &args.cluster {
        node = node.cluster(cluster);
    }
    if let Some(controller) = args.congestion_control {
        node = node.congestion_control(controller);
    }
    if let Some(is_on) = args.segmentation_offload {
        node = node.segmentation_offload(is_on);
    }
    if let Some(time) = args.handover_timeout {
        node = node.handover_timeout(time.into());
    }
    if let Some(time) = args.accept_loss_after {
        node = node.accept_loss_after(Some(time));
    }
    if let Some(route) = args.route {
        node = node.route(route);
    }
    if let Some(partition) = args.partition {
        node = node.partition(partition);
    }
    if let Some(events) = args.notify_keyspace_events {
        node = node.notify_keyspace_events(events);
    }
    if let Some(limit) = args.lease_limit {
        node = node.lease_limit(limit.into());
    }
    if let Some(nodes) = args.max_nodes {
        node = node.max_nodes(nodes);
    }
    if let Some(replicas) = args.replicas {
        node = node.replicas(replicas);
    }
    if let Some(zone) = &args.zone {
        node = node.zone(zone);
    }
    if let Some(weight) = args.weight {
        node = match std::num::NonZeroU16::new(weight) {
            Some(weight) => node.weight(weight),
            None => node.own_nothing(),
        };
    }
    if let Some(limit) = args.max_memory {
        node = node.max_memory(limit.as_u64());
    }
    if let Some(size) = args.max_value_size {
        node = node.max_value_size(size.as_u64());
    }
    if let Some(size) = args.max_collection_size {
        node = node.max_collection_size(size.as_u64());
    }
    if let Some(policy) = args.eviction {
        node = node.eviction(policy);
    }
    if let Some(size) = args.near_memory {
        node = node.near_memory(size.as_u64());
    }
    let defaults = Tuning::default();
    node = node.tuning(Tuning {
        rebalance_after: args.rebalance_after.map_or(defaults.rebalance_after, Into::into),
        sync_rate: args.sync_rate.map_or(defaults.sync_rate, |rate| rate.as_u64() as usize),
        ..defaults
    });
    args.namespaces.iter().cloned().fold(node, NodeBuilder::namespace)
}

/// Builds the snapshot settings from a node's flags. Returns `None` if no location is set.
pub fn snapshot_settings(args: &RunArgs) -> Result<Option<SnapshotSettings>, SettingsError> {
    let Some(location) = &args.snapshots else {
        let is_meant = args.snapshot_every.is_some()
            || args.snapshot_keep.is_some()
            || args.snapshot_keep_for.is_some()
            || args.snapshot_key_file.is_some();
        return if is_meant { Err(no_snapshot_location()) } else { Ok(None) };
    };
    let mut settings = with_schedule(open_snapshots(location)?, args);
    if let Some(path) = &args.snapshot_key_file {
        settings = settings.encrypted(text_file::read_key(path, "the snapshot key")?);
    }
    Ok(Some(settings))
}

/// Sets when snapshots are taken and how long they are kept.
pub fn with_schedule(mut settings: SnapshotSettings, args: &RunArgs) -> SnapshotSettings {
    if let Some(every) = args.snapshot_every {
        settings = settings.every(every.into());
    }
    if let Some(keep) = args.snapshot_keep {
        settings = settings.keep(keep);
    }
    if let Some(age) = args.snapshot_keep_for {
        settings = settings.keep_for(age.into());
    }
    settings.at_stop(args.snapshot_at_stop.unwrap_or(true))
}

#[cfg(feature = "objects")]
pub fn open_snapshots(location: &str) -> Result<SnapshotSettings, SettingsError> {
    SnapshotSettings::new(location).map_err(SettingsError::failed)
}

#[cfg(not(feature = "objects"))]
pub fn open_snapshots(_: &str) -> Result<SnapshotSettings, SettingsError> {
    Err(SettingsError::usage(super::error::missing_feature("--snapshots", "objects")))
}

fn no_snapshot_location() -> SettingsError {
    SettingsError::usage(
        "no snapshot location: pass --snapshots FOLDER, --snapshots s3://bucket/prefix, or --config FILE",
    )
}

/// Logs warnings about valid but probably unintended settings: secrets readable by others, odd prefixes in
/// buckets, and a missing memory limit.
pub fn warn_about_settings(args: &RunArgs) {
    let secrets = [
        (&args.key_file, "the cluster key"),
        (&args.cert_key_file, "the certificate's private key"),
        (&args.snapshot_key_file, "the snapshot key"),
        (&args.redis_password_file, "the Redis password"),
        (&args.sentinel_password_file, "the Sentinel password"),
        (&args.redis_users_file, "the users file"),
        (&args.redis_cert_key_file, "the private key of the Redis certificate"),
        (&args.admin_cert_key_file, "the private key of the admin certificate"),
        (&args.admin_token_file, "the token file"),
        (&args.admin_read_token_file, "the read-only token file"),
    ];
    for (path, what) in
        secrets.into_iter().chain(args.sources.iter().map(|source| (&source.url_file, "the URL of a source")))
    {
        path.iter().for_each(|path| text_file::warn_if_open(path, what));
    }
    prefixes::bucket_warnings(args).for_each(|warning| tracing::warn!("{warning}"));
    if args.max_memory.is_none_or(|limit| limit.as_u64() == 0) {
        let warning = no_memory_limit();
        tracing::warn!("{}. {}", warning.cause, warning.action);
    }
}
