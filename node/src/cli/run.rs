//! `rumour run`.

use std::fs::File;

use rumour::disk::DiskSettings;
use rumour::redis::{RedisDoor, Shutdown};
use rumour::{Credentials, Node, NodeBuilder, NodeError, Tuning};

use super::args::RunArgs;
use super::credentials::CredentialFiles;
use super::doors::{self, ClientPorts};
use super::reload::Reloader;
use super::server::Server;
use super::settings::Written;
use super::signals::{self, Hangups, shutdown_signal};
use super::watched_files::WatchedFiles;
use super::{Failure, logging, otlp, run_nodes, snapshot, text_file};

/// A memory limit below this probably lacks its unit.
const MEMORY_MIN: u64 = 100_000;

/// A node that is ready to launch: all files are read, but no port is open yet.
pub(super) struct Prepared {
    pub(super) node: NodeBuilder,
    doors: ClientPorts,
    watched: WatchedFiles<'static>,
    credentials: (CredentialFiles, Credentials),
}

pub(super) fn prepare(args: &RunArgs) -> Result<Prepared, Failure> {
    let mut watched = WatchedFiles::default();
    let (doors, node, files) =
        (ClientPorts::of(args, &mut watched)?, builder(args)?, CredentialFiles::of(args)?);
    let credentials = files.read()?;
    let node = match otlp::start(args, name(args)?)? {
        Some((exporter, share)) => node.traces(exporter, share),
        None => node,
    };
    logging::parse(args.log.as_deref().unwrap_or(logging::DEFAULT_FILTER))?;
    Ok(Prepared {
        node: node.credentials(credentials.clone()),
        doors,
        watched,
        credentials: (files, credentials),
    })
}

pub(super) fn run(given: &Written) -> Result<(), Failure> {
    signals::forbid_core_dumps();
    let settings = given.complete()?;
    let args = &settings.args;
    let Prepared { node, doors, watched, credentials: (files, credentials) } = prepare(args)?;
    // After this, a failure to launch has a cause outside the settings, such as a table that does not exist yet.
    builder(args)?.credentials(credentials.clone()).check()?;
    let log = logging::start(args.log.as_deref().unwrap_or(logging::DEFAULT_FILTER), args.log_json)?;
    run_nodes(async {
        if let Some(file) = args.left_file.as_ref().filter(|file| file.exists()) {
            tracing::warn!(file = %file.display(), "this node has left its cluster: to join again, delete the file and restart");
            signals::notify_ready();
            return if args.stay_after_leave { shutdown_signal().await } else { Ok(()) };
        }
        let ((shutdown, mut shutdowns), hangups) = (tokio::sync::mpsc::channel(1), Hangups::new()?);
        let mut server =
            Server::launch(node, doors, |door: RedisDoor| door.stopping(shutdown).logging(log.clone()))
                .await
                .map_err(|failure| Failure::Failed(failure.into_text()))?;
        signals::notify_ready();
        warn_about_settings(args);
        args.replicas.into_iter().for_each(|replicas| server.compare_replicas(replicas));
        let (mut watched, node): (WatchedFiles<'_>, _) = (watched, &server.node);
        watched.watch(
            files.what(),
            credentials,
            move || files.read(),
            |found| node.renew(found).map_err(|error| error.to_string()),
        );
        let reloader = Reloader { given, at_start: &settings, server: &server, log: &log };
        let (mut failed, mut how) = (None, Shutdown::AsConfigured);
        let leaves = tokio::select! {
            told = shutdown_signal() => told.map(|()| false)?,
            Some(said) = shutdowns.recv() => {
                how = said;
                false
            }
            () = server.leave.asked() => true,
            never = reloader.follow(watched, hangups) => match never {},
            error = server.node.failed() => {
                failed = Some(error);
                false
            }
        };
        let left = match leaves {
            true => {
                // Create the file first, because the machine may go down while the node leaves.
                if let Some(file) = &args.left_file
                    && let Err(error) = File::create(file).and_then(|file| file.sync_all())
                {
                    tracing::error!(
                        file = %file.display(),
                        %error,
                        "cannot record that the node is leaving: do not start it again"
                    );
                }
                // The first signal only speeds up leaving. The second aborts it.
                let impatient = async {
                    shutdown_signal().await?;
                    shutdown_signal().await
                };
                in_time(server.leave(args.stay_after_leave), impatient).await?
            }
            false => {
                if failed.is_none() {
                    tracing::info!("stopping; a second signal stops at once");
                }
                in_time(server.stop(how), shutdown_signal()).await?
            }
        };
        match (failed, left) {
            (Some(error), _) => Err(Failure::failed(error)),
            // `rumour leave` reports the error. With exit code 1, the service manager would restart the node
            // and it would rejoin.
            (None, Err(error)) if leaves => {
                tracing::error!(%error, "the node has left with an error");
                Ok(())
            }
            (None, left) => Ok(left?),
        }
    })
}

/// Returns the result of `left`, or fails if `impatient` completes first.
async fn in_time(
    left: impl Future<Output = Result<(), NodeError>>,
    impatient: impl Future<Output = Result<(), Failure>>,
) -> Result<Result<(), NodeError>, Failure> {
    tokio::select! {
        left = left => Ok(left),
        told = impatient => told.and(Err(Failure::Failed("the node stopped while leaving".into()))),
    }
}

fn name(args: &RunArgs) -> Result<&str, Failure> {
    let name = args.name.as_deref();
    name.ok_or_else(|| Failure::usage("the node needs a name: give --name, for example --name cache-1"))
}

fn builder(args: &RunArgs) -> Result<NodeBuilder, Failure> {
    let mut node = Node::builder().name(name(args)?);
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
    if let Some(time) = args.accept_loss_after {
        node = node.accept_loss_after(Some(time));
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

/// Logs warnings about valid but probably unintended settings: secrets readable by others, a missing or tiny
/// memory limit, or a low open file limit.
fn warn_about_settings(args: &RunArgs) {
    let secrets = [
        (&args.key_file, "the cluster key"),
        (&args.cert_key_file, "the certificate's private key"),
        (&args.snapshot_key_file, "the snapshot key"),
        (&args.redis_password_file, "the Redis password"),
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
    if args.max_memory.is_none_or(|limit| limit.as_u64() == 0) {
        let warning = rumour::internals::no_memory_limit();
        tracing::warn!("{}. {}", warning.cause, warning.action);
    }
    if let Some(limit) = args.max_memory.filter(|limit| limit.as_u64() < MEMORY_MIN) {
        tracing::warn!(
            max_memory = %limit,
            "the memory limit is too small for almost any key: a unit may be missing, as in 512mb"
        );
    }
    let max_clients = doors::limits(args).connections;
    if max_clients < doors::wanted_clients(args) {
        tracing::warn!(
            max_clients,
            "the open file limit (`ulimit -Hn`) is low, which reduces the maximum number of Redis clients"
        );
    }
}
