//! `rumour run`.

use std::fs::File;

use rumour::internals::{MaxMemory, memory_limit_bytes};
use rumour::redis::{RedisDoor, Shutdown};
use rumour::settings::credentials::CredentialFiles;
use rumour::settings::node_builder::{builder, name, warn_about_settings};
use rumour::settings::ports::{self, ClientPorts};
use rumour::settings::watched_files::WatchedFiles;
use rumour::settings::written::{Merged, Written};
use rumour::settings::{spellings, variables};
use rumour::{Credentials, NodeBuilder, NodeError};

use super::args::RunArgs;
use super::reload::Reloader;
use super::server::Server;
use super::signals::{self, Hangups, shutdown_signal};
use super::{Failure, arenas, config, files, logging, otlp, run_nodes};

/// The addresses of the Redis port and the admin port.
const DEFAULT_PORTS: [&str; 2] = ["127.0.0.1:6379", "127.0.0.1:7480"];

/// A node that is ready to launch: all files are read, but no port is open yet.
pub(super) struct Prepared {
    pub(super) node: NodeBuilder,
    doors: ClientPorts,
    watched: WatchedFiles<'static>,
    credentials: (CredentialFiles, Credentials),
}

pub(super) fn prepare(args: &RunArgs) -> Result<Prepared, Failure> {
    let mut watched = WatchedFiles::default();
    let mut doors = ClientPorts::of(args, &mut watched, DEFAULT_PORTS)?;
    doors.redis.iter_mut().for_each(|redis| redis.limits = files::client_limits(args));
    let node = builder(args)?.limit_memory(args.max_memory.unwrap_or(MaxMemory::SERVER));
    let files = CredentialFiles::of(args)?;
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

/// Reads and checks the settings. After this, a failure to launch has a cause outside them, such as a table that
/// does not exist yet.
fn read_settings(given: &Written) -> Result<(Merged, Prepared), Failure> {
    let settings = given.complete()?;
    let prepared = prepare(&settings.args)?;
    let (_, credentials) = &prepared.credentials;
    builder(&settings.args)?.credentials(credentials.clone()).check()?;
    Ok((settings, prepared))
}

pub(super) fn run(given: &Written) -> Result<(), Failure> {
    signals::forbid_core_dumps();
    // A misspelt variable may be the reason why a setting is missing.
    let (settings, prepared) = read_settings(given).inspect_err(|_| config::print_variable_warnings())?;
    let Prepared { node, doors, watched, credentials: (files, credentials) } = prepared;
    let args = &settings.args;
    arenas::fit_to(match args.max_memory.unwrap_or(MaxMemory::SERVER) {
        MaxMemory::Bytes(bytes) => bytes,
        MaxMemory::Percent(percent) | MaxMemory::UpToPercent(percent) => {
            memory_limit_bytes().unwrap_or(0) / 100 * percent
        }
    });
    let log = logging::start(args.log.as_deref().unwrap_or(logging::DEFAULT_FILTER), args.log_json)?;
    variables::log_warnings();
    run_nodes(async {
        if let Some(file) = args.left_file.as_ref().filter(|file| file.exists()) {
            tracing::warn!(file = %file.display(), "this node has left its cluster: to join again, delete the file and restart");
            signals::notify_ready();
            return if args.stay_after_leave { shutdown_signal().await } else { Ok(()) };
        }
        let (shutdown, mut shutdowns) = tokio::sync::mpsc::channel(1);
        let hangups = Hangups::new()?;
        let mut server =
            Server::launch(node, doors, 1, |door: RedisDoor| door.stopping(shutdown).logging(log.clone()))
                .await
                .map_err(|failure| Failure::Failed(failure.into_text()))?;
        signals::notify_ready();
        warn_about_settings(args);
        spellings::log_warnings(&settings);
        warn_about_open_files(args);
        args.replicas.into_iter().for_each(|replicas| server.compare_replicas(replicas));
        let mut watched: WatchedFiles<'_> = watched;
        let node = &server.node;
        watched.watch(
            files.what(),
            credentials,
            move || files.read(),
            |found| node.renew(found).map_err(|error| error.to_string()),
        );
        let reloader = Reloader { given, at_start: &settings, server: &server, log: &log };
        let mut failed = None;
        let mut how = Shutdown::AsConfigured;
        let leaves = tokio::select! {
            signal_result = shutdown_signal() => signal_result.map(|()| false)?,
            Some(requested) = shutdowns.recv() => {
                how = requested;
                false
            }
            () = server.leave.asked() => true,
            never = reloader.follow(watched, hangups) => match never {},
            error = server.node.failed() => {
                failed = Some(error);
                false
            }
        };
        let left = if leaves {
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
        } else {
            if failed.is_none() {
                tracing::info!("stopping; a second signal stops at once");
            }
            in_time(server.stop(how), shutdown_signal()).await?
        };
        tracing::info!("stopped");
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
        signal_result = impatient => signal_result.and(Err(Failure::Failed("the node stopped while leaving".into()))),
    }
}

fn warn_about_open_files(args: &RunArgs) {
    let max_clients = files::client_limits(args).connections;
    if max_clients < ports::limits(args).connections {
        tracing::warn!(
            max_clients,
            "the open file limit (`ulimit -Hn`) is low, which reduces the maximum number of Redis clients"
        );
    }
}
