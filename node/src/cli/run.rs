//! `rumour run`.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;

use rumour::disk::DiskSettings;
use rumour::redis::{Password, RedisConfig, Shutdown};
use rumour::{Credentials, Node, NodeBuilder, NodeError, Tuning};

use super::args::{RedisKeys, RunArgs};
use super::certificates::CertificateFiles;
use super::server::{Server, told_to_stop};
use super::{Failure, config_file, files, run_nodes, snapshot, start_logging, text_file};

const DEFAULT_REDIS: &str = "127.0.0.1:6379";
const DEFAULT_ADMIN: &str = "127.0.0.1:7480";
/// Who gives less has forgotten the unit.
const MEMORY_MIN: u64 = 100_000;

pub(super) fn run(args: RunArgs) -> Result<(), Failure> {
    let args = config_file::complete(args)?;
    let redis = door("redis", args.redis.as_deref().unwrap_or(DEFAULT_REDIS))?;
    let admin = door("admin", args.admin.as_deref().unwrap_or(DEFAULT_ADMIN))?;
    let max_clients = files::room_for_clients();
    let redis = match redis {
        Some(addr) => {
            let password = args.redis_password_file.as_deref().map(read_password).transpose()?;
            let advertise = args.redis_advertise.clone();
            let keys = args.redis_keys.unwrap_or(RedisKeys::Cluster);
            Some((RedisConfig { addr, advertise, password, max_clients }, keys))
        }
        None => None,
    };
    let node = builder(&args)?;
    let credentials = credentials(&args)?;
    let node = node.credentials(credentials.clone());
    start_logging("info", args.log_json)?;
    run_nodes(async {
        let (shutdown, mut shutdowns) = tokio::sync::mpsc::channel(1);
        let mut server = Server::launch(node, redis, admin, Some(shutdown)).await?;
        warn_of(&args, max_clients);
        args.replicas.into_iter().for_each(|replicas| server.compare_replicas(replicas));
        let (mut failed, mut how) = (None, Shutdown::AsConfigured);
        let leaves = tokio::select! {
            told = told_to_stop() => told.map(|()| false)?,
            Some(said) = shutdowns.recv() => {
                how = said;
                false
            }
            () = server.leave.asked() => true,
            never = follow_certificate(&args, &server.node, credentials) => match never {},
            error = server.node.failed() => {
                failed = Some(error);
                false
            }
        };
        let left = match leaves {
            true => {
                // The first signal hurries it up.
                let impatient = async {
                    told_to_stop().await?;
                    told_to_stop().await
                };
                in_time(server.leave(), impatient).await?
            }
            false => {
                if failed.is_none() {
                    tracing::info!("stopping; a second signal stops at once");
                }
                in_time(server.stop(how), told_to_stop()).await?
            }
        };
        match (failed, left) {
            (Some(error), _) => Err(Failure::failed(error)),
            // The key that no peer took is in the log; the operator asked the node to stop, and it did.
            (None, Err(error @ NodeError::Unacknowledged { .. })) => Err(Failure::failed(error)),
            (None, left) => Ok(left?),
        }
    })
}

/// The outcome, unless somebody loses patience before.
async fn in_time(
    left: impl Future<Output = Result<(), NodeError>>,
    impatient: impl Future<Output = Result<(), Failure>>,
) -> Result<Result<(), NodeError>, Failure> {
    tokio::select! {
        left = left => Ok(left),
        told = impatient => told.and(Err(Failure::Failed("stopped before it had left".into()))),
    }
}

fn builder(args: &RunArgs) -> Result<NodeBuilder, Failure> {
    let name = args.name.as_deref();
    let name =
        name.ok_or_else(|| Failure::usage("the node needs a name: give --name, for example --name cache-1"))?;
    let mut node = Node::builder().name(name);
    if let Some(cluster) = &args.cluster {
        node = node.cluster(cluster);
    }
    if let Some(listen) = &args.listen {
        node = node.listen(listen);
    }
    if let Some(advertise) = &args.advertise {
        node = node.advertise(advertise);
    }
    if let Some(nodes) = args.bootstrap_expect {
        node = node.bootstrap_expect(nodes);
    }
    if let Some(replicas) = args.replicas {
        node = node.replicas(replicas);
    }
    if let Some(zone) = &args.zone {
        node = node.zone(zone);
    }
    if let Some(weight) = args.weight {
        node = node.weight(weight);
    }
    if let Some(limit) = args.max_memory {
        node = node.max_memory(limit.as_u64());
    }
    if let Some(policy) = args.eviction {
        node = node.eviction(policy);
    }
    node = node.near_memory(args.near_memory.map_or(0, |size| size.as_u64()));
    match (&args.disk, args.max_disk, args.disk_write_rate.map(|rate| rate.as_u64())) {
        (Some(folder), Some(size), rate) => {
            node = node.disk(
                rate.into_iter().fold(DiskSettings::new(folder, size.as_u64()), DiskSettings::write_rate),
            );
        }
        (None, None, None) => {}
        _ => {
            return Err(Failure::usage(
                "a disk tier needs its folder and its size: --disk FOLDER --max-disk 20gb",
            ));
        }
    }
    if let Some(settings) = snapshot::settings(args)? {
        node = node.snapshots(settings);
    }
    let defaults = Tuning::default();
    node = node.tuning(Tuning {
        rebalance_after: args.rebalance_after.map_or(defaults.rebalance_after, Into::into),
        sync_rate: args.sync_rate.map_or(defaults.sync_rate, |rate| rate.as_u64() as usize),
        ..defaults
    });
    node = args.namespaces.iter().cloned().fold(node, NodeBuilder::namespace);
    for source in &args.sources {
        node = node.source(&source.namespace, source.open()?);
    }
    Ok(args.seeds.iter().fold(node, NodeBuilder::seed))
}

fn credentials(args: &RunArgs) -> Result<Credentials, Failure> {
    let some_file = args.cert_file.is_some() || args.cert_key_file.is_some() || args.ca_file.is_some();
    match (&args.key_file, certificate_files(args)) {
        (Some(path), None) if !some_file => {
            text_file::read_key(path, "the cluster key").map(Credentials::ClusterKey)
        }
        (None, Some(files)) => files.read(),
        (None, None) if !some_file => Err(Failure::usage(
            "no cluster key: make one with `rumour keygen --out cluster.key` and give it to every node with --key-file cluster.key",
        )),
        _ => Err(Failure::usage(
            "give either --key-file, or all of --cert-file, --cert-key-file and --ca-file",
        )),
    }
}

fn certificate_files(args: &RunArgs) -> Option<CertificateFiles<'_>> {
    let (certificate, key) = (args.cert_file.as_deref()?, args.cert_key_file.as_deref()?);
    Some(CertificateFiles { certificate, key, ca: args.ca_file.as_deref()? })
}

/// Keeps the node's certificate as its files have it, if there are any.
async fn follow_certificate(args: &RunArgs, node: &Node, used: Credentials) -> Infallible {
    match certificate_files(args) {
        Some(files) => files.follow(node, used).await,
        None => std::future::pending().await,
    }
}

/// Quotes and spaces around a password may be meant or not: it is taken with them and without.
fn read_password(path: &Path) -> Result<Password, Failure> {
    let text = text_file::read(path, "the Redis password")?;
    match text_file::word(&text) {
        "" => Err(Failure::failed(format!("the Redis password in {} is empty", path.display()))),
        password => Ok(Password::new(password).or(text.trim_end_matches(['\r', '\n']))),
    }
}

/// Says in the log what works and is hardly meant: secrets that others may read, next to no memory, few open files.
fn warn_of(args: &RunArgs, max_clients: usize) {
    let secrets = [
        (&args.key_file, "the cluster key"),
        (&args.cert_key_file, "the certificate's key"),
        (&args.snapshot_key_file, "the key of the snapshots"),
        (&args.redis_password_file, "the Redis password"),
    ];
    for (path, what) in
        secrets.into_iter().chain(args.sources.iter().map(|source| (&source.url_file, "the URL of a source")))
    {
        path.iter().for_each(|path| text_file::warn_if_open(path, what));
    }
    if let Some(limit) = args.max_memory.filter(|limit| limit.as_u64() < MEMORY_MIN) {
        tracing::warn!(max_memory = %limit, "so little memory holds hardly a key: a unit may be missing, as in 512mb");
    }
    if max_clients < RedisConfig::default().max_clients {
        tracing::warn!(
            max_clients,
            "few files may be open at a time (`ulimit -Hn`): so many Redis clients are served"
        );
    }
}

/// The address of a door, or `None` when it is off.
fn door(name: &str, text: &str) -> Result<Option<SocketAddr>, Failure> {
    if text == "off" {
        return Ok(None);
    }
    let wrong = |_| {
        Failure::usage(format!(
            "--{name} {text:?}: an address looks like 127.0.0.1:6379 or [::1]:6379; \"off\" closes the door"
        ))
    };
    text.parse().map(Some).map_err(wrong)
}
