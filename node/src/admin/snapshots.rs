//! The routes under `/api/v1/snapshots`. Those that take long report their progress as server-sent events.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::sse::Event as Sent;
use axum::response::{IntoResponse, Response, Sse};
use futures_util::future::{BoxFuture, ready};
use futures_util::stream::unfold;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::{Engine, NodeControl};
use crate::snapshot::{Progress, RestoreOptions, SnapshotError};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Restore {
    number: Option<u64>,
    prefix: String,
    overwrite: bool,
    replay_writes: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Check {
    number: Option<u64>,
}

type Work<T> = BoxFuture<'static, Result<T, SnapshotError>>;

pub(super) async fn list(State(engine): State<Engine>) -> Response {
    let listed = async { engine.snapshotter()?.archive()?.list().await };
    match listed.await {
        Ok(listed) => Json(listed).into_response(),
        Err(error @ SnapshotError::NotConfigured { .. }) => {
            (StatusCode::CONFLICT, format!("{error}\n")).into_response()
        }
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}

/// Verifies a snapshot. This changes nothing but reads the whole snapshot, so read-only tokens may not call
/// it.
pub(super) async fn check(State(engine): State<Engine>, Query(asked): Query<Check>) -> Response {
    let (report, progress) = watch::channel(None);
    let work = async move {
        let archive = engine.snapshotter()?.archive()?.clone();
        archive.check(asked.number, |progress| _ = report.send_replace(Some(progress))).await
    };
    stream(Box::pin(work), move || *progress.borrow())
}

pub(super) async fn create(State(engine): State<Engine>) -> Response {
    run(engine, NodeControl::take_snapshot)
}

pub(super) async fn restore(State(engine): State<Engine>, Query(asked): Query<Restore>) -> Response {
    let options = RestoreOptions {
        number: asked.number,
        prefix: asked.prefix.into(),
        overwrites: asked.overwrite,
        replays_writes: asked.replay_writes,
    };
    tracing::warn!(?options, "restoring a snapshot at an operator's request");
    run(engine, |snapshotter| snapshotter.restore(options))
}

/// Starts work whose progress is part of the node's status.
fn run<T: Serialize + Send + 'static>(
    engine: Engine,
    begin: impl FnOnce(Arc<dyn NodeControl>) -> Work<T>,
) -> Response {
    let work = match engine.snapshotter() {
        Ok(snapshotter) => begin(snapshotter),
        Err(error) => Box::pin(ready(Err(error))),
    };
    stream(work, move || engine.status().snapshots?.progress)
}

/// Streams server-sent events: objects with `progress`, then a final one with `done` or `error`.
fn stream<T: Serialize + Send + 'static>(
    work: Work<T>,
    progress: impl Fn() -> Option<Progress> + Send + 'static,
) -> Response {
    let updates = unfold(Some((progress, work)), |working| async move {
        let (progress, mut work) = working?;
        let (update, working) = match timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(Ok(done)) => (json!({ "done": done }), None),
            Ok(Err(error)) => (json!({ "error": error.to_string() }), None),
            Err(_) => (json!({ "progress": progress() }), Some((progress, work))),
        };
        Some((Ok::<_, Infallible>(Sent::default().data(update.to_string())), working))
    });
    Sse::new(updates).into_response()
}
