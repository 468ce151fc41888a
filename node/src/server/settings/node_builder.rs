//! Turns the settings into a node builder.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;

use bytesize::ByteSize;

use super::args::RunArgs;
use super::optional::SetIfSome;
use super::{SettingsError, prefixes, text_file, values};
use crate::replica::config::Tuning;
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
    let listen = args.listen.as_ref().map(|listen| values::with_host(listen, Ipv4Addr::UNSPECIFIED));
    let mut node = self_contained(args)
        .name(name(args)?)
        .set_if_some(listen, NodeBuilder::listen)
        .set_if_some(args.advertise.as_ref(), NodeBuilder::advertise)
        .set_if_some(args.bootstrap_expect, NodeBuilder::bootstrap_expect);
    match (&args.disk, bytes(args.max_disk), bytes(args.disk_write_rate)) {
        (Some(folder), Some(size), rate) => {
            node = node.disk(DiskSettings::new(folder, size).set_if_some(rate, DiskSettings::write_rate));
        }
        (None, None, None) => {}
        _ => {
            return Err(SettingsError::usage(
                "a disk tier needs its folder and its size: --disk FOLDER --max-disk 20gb",
            ));
        }
    }
    node = node.set_if_some(snapshot_settings(args)?, NodeBuilder::snapshots);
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
    let defaults = Tuning::default();
    let tuning = Tuning {
        rebalance_after: args.rebalance_after.map_or(defaults.rebalance_after, Into::into),
        sync_rate: args.sync_rate.map_or(defaults.sync_rate, |rate| rate.as_u64() as usize),
        ..defaults
    };
    let node = Node::builder()
        .set_if_some(args.cluster.as_ref(), NodeBuilder::cluster)
        .set_if_some(args.congestion_control, NodeBuilder::congestion_control)
        .set_if_some(args.segmentation_offload, NodeBuilder::segmentation_offload)
        .set_if_some(args.handover_timeout.map(Into::into), NodeBuilder::handover_timeout)
        .set_if_some(args.accept_loss_after, |node, time| node.accept_loss_after(Some(time)))
        .set_if_some(args.route, NodeBuilder::route)
        .set_if_some(args.partition, NodeBuilder::partition)
        .set_if_some(args.notify_keyspace_events, NodeBuilder::notify_keyspace_events)
        .set_if_some(args.lease_limit.map(Into::into), NodeBuilder::lease_limit)
        .set_if_some(args.max_nodes, NodeBuilder::max_nodes)
        .set_if_some(args.replicas, NodeBuilder::replicas)
        .set_if_some(args.zone.as_ref(), NodeBuilder::zone)
        .set_if_some(args.weight, |node, weight| match NonZeroU16::new(weight) {
            Some(weight) => node.weight(weight),
            None => node.own_nothing(),
        })
        .set_if_some(args.max_memory, NodeBuilder::limit_memory)
        .set_if_some(bytes(args.max_value_size), NodeBuilder::max_value_size)
        .set_if_some(bytes(args.max_collection_size), NodeBuilder::max_collection_size)
        .set_if_some(args.eviction, NodeBuilder::eviction)
        .set_if_some(bytes(args.near_memory), NodeBuilder::near_memory)
        .tuning(tuning);
    args.namespaces.iter().cloned().fold(node, NodeBuilder::namespace)
}

fn bytes(size: Option<ByteSize>) -> Option<u64> {
    size.map(|size| size.as_u64())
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
pub fn with_schedule(settings: SnapshotSettings, args: &RunArgs) -> SnapshotSettings {
    settings
        .set_if_some(args.snapshot_every.map(Into::into), SnapshotSettings::every)
        .set_if_some(args.snapshot_keep, SnapshotSettings::keep)
        .set_if_some(args.snapshot_keep_for.map(Into::into), SnapshotSettings::keep_for)
        .at_stop(args.snapshot_at_stop.unwrap_or(true))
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

/// Logs warnings about valid but probably unintended settings: secrets readable by others, and odd prefixes in
/// buckets.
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
}
