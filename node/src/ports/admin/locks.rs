//! `GET /api/v1/locks` lists the lock group and its locks, and `DELETE` resets the group.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};

use super::access::Right;
use crate::cluster::lock_group::{LockList, LockStatus};
use crate::engine::Engine;

/// The response of `GET /api/v1/locks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockReport {
    /// This node's view of the group, or `None` if no lock has been used.
    pub group: Option<LockStatus>,
    /// The locks. The list is empty if there is an `error`.
    #[serde(flatten)]
    pub list: LockList,
    /// The reason why the locks could not be listed.
    pub error: Option<String>,
}

pub(super) async fn list(
    State(engine): State<Engine>,
    Extension(right): Extension<Right>,
) -> Json<LockReport> {
    let listed = engine.list_locks().await;
    let error = listed.as_ref().err().map(ToString::to_string);
    let mut list = listed.unwrap_or_default();
    // Names are users' data, like keys.
    list.locks
        .iter_mut()
        .filter(|_| right != Right::Change)
        .for_each(|lock| "(left out)".clone_into(&mut lock.name));
    Json(LockReport { group: engine.lock_status(), list, error })
}

pub(super) async fn reset(State(engine): State<Engine>) -> Response {
    let existed = engine.lock_era().is_some();
    match engine.reset_locks().await {
        Ok(()) => Json(serde_json::json!({ "reset": existed })).into_response(),
        Err(_) => {
            let why = "the reset was not confirmed: it needs half of the voters, a majority of the members, and no \
                       membership change in progress\n";
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}
