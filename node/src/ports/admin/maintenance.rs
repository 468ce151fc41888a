//! `PUT /api/v1/maintenance?seconds=&node=`: lets a member keep its slots while it is down.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use rumour_transport::NodeId;
use serde::Deserialize;

use crate::engine::Engine;
use crate::replica::error::MaintenanceError;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Asked {
    seconds: u64,
    node: Option<NodeId>,
}

pub(super) async fn maintain(State(engine): State<Engine>, Query(asked): Query<Asked>) -> Response {
    let node = asked.node.unwrap_or_else(|| engine.node().clone());
    match engine.maintain(node.clone(), Duration::from_secs(asked.seconds)).await {
        Ok(until_ms) => Json(serde_json::json!({ "node": node, "until_ms": until_ms })).into_response(),
        Err(error) => {
            let code = match error {
                MaintenanceError::TooLong => StatusCode::BAD_REQUEST,
                MaintenanceError::Unknown(_) => StatusCode::NOT_FOUND,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            (code, format!("{error}\n")).into_response()
        }
    }
}
