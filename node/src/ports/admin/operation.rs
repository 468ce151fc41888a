//! The response to a request that takes long.

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use axum::response::sse::Event as Sent;
use axum::response::{IntoResponse, Response, Sse};
use futures_util::future::BoxFuture;
use futures_util::stream::unfold;
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use crate::replica::snapshot::Progress;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Streams server-sent events: objects with `progress`, then a final one with `done` or `error`.
pub(super) fn stream<T: Serialize + Send + 'static, E: Display + Send + 'static>(
    work: BoxFuture<'static, Result<T, E>>,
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
