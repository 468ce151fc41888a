//! The routes under `/api/v1/snapshots`. Those that take long report their progress as server-sent events.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::{BoxFuture, ready};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::operation::stream;
use crate::engine::{Engine, NodeControl};
use crate::replica::snapshot::{RestoreOptions, SnapshotError};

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
