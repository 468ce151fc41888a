//! `SAVE`, `BGSAVE`, `LASTSAVE` and `SHUTDOWN`.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::require_server;
use crate::ports::redis::commands::arguments::final_flag;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::server_state::Shutdown;
use crate::ports::redis::session::Session;
use crate::replica::snapshot::{Activity, SnapshotError};

/// Handles `SAVE`, which blocks only the calling connection.
pub(crate) fn save(session: &mut Session, _: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    session.defer(|session, reply| {
        Box::pin(async move {
            session.engine.take_cluster_snapshot().await?;
            reply.ok();
            Ok(())
        })
    });
    Ok(())
}

pub(crate) fn save_in_background(
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    final_flag(args, 1, b"schedule")?;
    let snapshotter = session.engine.snapshotter()?;
    // Cluster clients send this command to every node, so the snapshot that another node has begun is no obstacle.
    let is_repeated = Arc::strong_count(&session.server.background_saves) > 1;
    let progress = session.engine.snapshot_status().and_then(|snapshots| snapshots.progress);
    if progress.is_some_and(|progress| is_repeated || progress.activity == Activity::Reading) {
        return Err(CommandError::SaveInProgress);
    }
    let saving = Arc::clone(&session.server.background_saves);
    let snapshot = snapshotter.take_snapshot();
    session.engine.spawn(async move {
        // The status reports a failure.
        let _ = snapshot.await;
        drop(saving);
    });
    reply.simple("Background saving started");
    Ok(())
}

pub(crate) fn last_save(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    require_server(session, "LASTSAVE")?;
    let latest = session.engine.snapshot_status().and_then(|snapshots| snapshots.latest);
    let ended_ms = latest.map_or(0, |latest| latest.began_ms + latest.took_ms);
    reply.integer((ended_ms.saturating_sub(session.engine.lead_ms()) / 1000) as i64);
    Ok(())
}

/// Handles `SHUTDOWN`. On success the connection is closed without a reply.
pub(crate) fn shutdown(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let mut how = Shutdown::AsConfigured;
    for word in args.from(1) {
        how = match (&word.to_ascii_lowercase()[..], how) {
            (b"nosave", Shutdown::AsConfigured) => Shutdown::WithoutSnapshot,
            (b"save", Shutdown::AsConfigured) => {
                session.engine.snapshotter().map(|_| Shutdown::WithSnapshot)?
            }
            (b"now" | b"force", _) => how,
            _ => return Err(CommandError::Syntax),
        };
    }
    let requests = session.server.shutdown.clone().ok_or(CommandError::NoShutdown)?;
    tracing::warn!(client = %session.client.peer, "a Redis client requested a shutdown");
    // If the channel is full, another client has already requested a shutdown.
    let stop = move || _ = requests.try_send(how);
    if how == Shutdown::WithSnapshot && !args.from(1).any(|word| word.eq_ignore_ascii_case(b"force")) {
        return stop_if_saved(session, stop);
    }
    stop();
    session.closing = true;
    Ok(())
}

/// Takes a snapshot before the stop begins, because a stop cannot be undone. The stop's own snapshot adds the
/// writes that arrive meanwhile.
fn stop_if_saved(session: &mut Session, stop: impl FnOnce() + Send + 'static) -> CommandResult {
    let snapshot = session.engine.snapshotter()?.take_snapshot();
    let (refuse, refusal) = oneshot::channel();
    // The node must also stop if the client disconnects.
    session.engine.spawn(async move {
        match snapshot.await {
            Ok(_) => stop(),
            Err(error) => _ = refuse.send(error),
        }
    });
    session.defer(|session, _| {
        Box::pin(async move {
            if let Ok(error) = refusal.await {
                let text = format!("Errors trying to SHUTDOWN: {error}; add FORCE to stop anyway");
                return Err(SnapshotError::Unavailable(text).into());
            }
            session.closing = true;
            Ok(())
        })
    });
    Ok(())
}
