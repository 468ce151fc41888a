//! `PUT /api/v1/snapshots` and `PUT /api/v1/snapshots/restore`: both tell how it goes until it is over.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::sse::Event as Sent;
use axum::response::{IntoResponse, Response, Sse};
use futures_util::future::{BoxFuture, ready};
use futures_util::stream::unfold;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use crate::engine::{Engine, Snapshotter};
use crate::snapshot::{RestoreOptions, SnapshotError};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Restore {
    number: Option<u64>,
    prefix: String,
    overwrite: bool,
}

pub(super) async fn create(State(engine): State<Engine>) -> Response {
    tell(engine, |snapshotter| snapshotter.take())
}

pub(super) async fn restore(State(engine): State<Engine>, Query(asked): Query<Restore>) -> Response {
    let options =
        RestoreOptions { number: asked.number, prefix: asked.prefix.into(), overwrites: asked.overwrite };
    tracing::warn!(?options, "restoring a snapshot, as an operator says");
    tell(engine, |snapshotter| snapshotter.restore(options))
}

/// Server-sent events: objects with `progress`, and at last one with `done` or `error`.
fn tell<T: Serialize + Send + 'static>(
    engine: Engine,
    begin: impl FnOnce(&dyn Snapshotter) -> BoxFuture<'static, Result<T, SnapshotError>>,
) -> Response {
    let work = match engine.snapshotter() {
        Ok(snapshotter) => begin(snapshotter),
        Err(error) => Box::pin(ready(Err(error))),
    };
    let told = unfold(Some((engine, work)), |working| async move {
        let (engine, mut work) = working?;
        let (said, working) = match timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(Ok(done)) => (json!({ "done": done }), None),
            Ok(Err(error)) => (json!({ "error": error.to_string() }), None),
            Err(_) => (
                json!({ "progress": engine.status().snapshots.and_then(|status| status.progress) }),
                Some((engine, work)),
            ),
        };
        Some((Ok::<_, Infallible>(Sent::default().data(said.to_string())), working))
    });
    Sse::new(told).into_response()
}
