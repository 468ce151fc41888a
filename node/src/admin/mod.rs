//! The admin door: health, metrics and status over HTTP, for operators and their tools.
//!
//! It changes who belongs to the cluster and restores snapshots, and shows no data but what conflicting writes held. Keep it on loopback or on
//! a network of your own: it is not encrypted.

mod events;
mod leave;
mod listener;
mod metrics;
mod pages;
mod snapshots;

use std::future::IntoFuture;
use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, put};
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use rumour_transport::NodeId;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::engine::Engine;
use crate::error::ForgetError;
pub use leave::{LeaveDesk, LeaveProgress};
use listener::Listener;

/// How long those who ask may take to hear the rest when the door closes.
const CLOSING_LIMIT: Duration = Duration::from_millis(500);

/// Why the door did not open, or closed by itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The address cannot be listened on.
    #[error("cannot listen for the admin door on {addr}: {source}; choose another address or port")]
    Listen {
        /// The address of the configuration.
        addr: SocketAddr,
        /// What the operating system said.
        source: std::io::Error,
    },
}

/// A door that has its port but serves nobody yet.
#[derive(Debug)]
pub struct AdminDoor {
    listener: TcpListener,
    local_addr: SocketAddr,
    leaving: Option<LeaveDesk>,
}

impl AdminDoor {
    /// Takes the port.
    ///
    /// # Errors
    /// [`AdminError::Listen`]; nothing listens then.
    pub async fn bind(addr: SocketAddr) -> Result<Self, AdminError> {
        let failed = |source| AdminError::Listen { addr, source };
        let listener = TcpListener::bind(addr).await.map_err(failed)?;
        let local_addr = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, local_addr, leaving: None })
    }

    /// Lets operators have the node leave: who runs it learns of that at the desk. Without one the door offers no such thing.
    #[must_use]
    pub fn leaving(self, desk: LeaveDesk) -> Self {
        Self { leaving: Some(desk), ..self }
    }

    /// Where it listens, with the port that was taken.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Serves until `stop` is cancelled. What is being said then is said to its end if that takes no longer than a moment.
    pub fn run(self, engine: Engine, stop: CancellationToken) -> BoxFuture<'static, ()> {
        // In a box, so that the door is compiled with this crate and not again with each program that opens it.
        Box::pin(self.serve(engine, stop))
    }

    async fn serve(self, engine: Engine, stop: CancellationToken) {
        if !self.local_addr.ip().is_loopback() {
            tracing::warn!(addr = %self.local_addr, "whoever reaches the admin door may have this node leave");
        }
        tracing::info!(addr = %self.local_addr, "serving the admin door");
        let mut routes = routes(engine, self.leaving);
        if pages::is_for_its_host(self.local_addr) {
            routes = routes.layer(from_fn(pages::keep_from_looking));
        }
        let serving = axum::serve(Listener::new(self.listener), routes)
            .with_graceful_shutdown(stop.clone().cancelled_owned());
        let late = async {
            stop.cancelled().await;
            sleep(CLOSING_LIMIT).await;
        };
        tokio::select! {
            served = serving.into_future() => {
                if let Err(error) = served {
                    tracing::error!(%error, "the admin door closed");
                }
            }
            () = late => {}
        }
    }
}

fn routes(engine: Engine, leaving: Option<LeaveDesk>) -> Router {
    let routes = match leaving {
        Some(desk) => {
            let leave = async move |State(engine): State<Engine>| leave::leave(engine, &desk);
            Router::new().route("/api/v1/leave", put(leave))
        }
        None => Router::new(),
    };
    routes
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/api/v1/status", get(status))
        .route("/api/v1/members", get(members))
        .route("/api/v1/members/{name}", delete(forget))
        .route("/api/v1/snapshots", put(snapshots::create))
        .route("/api/v1/snapshots/restore", put(snapshots::restore))
        .route("/api/v1/slots", get(slots))
        .route("/api/v1/config-history", get(config_history))
        .route("/api/v1/conflicts", get(events::conflicts))
        .route("/api/v1/events", get(events::events))
        .route("/api/v1/events/recent", get(events::recent))
        .layer(from_fn(pages::keep_from_changing))
        .with_state(engine)
}

/// The process runs.
async fn healthz() -> &'static str {
    "ok\n"
}

/// The node serves as a member of its cluster and is not shutting down.
async fn readyz(State(engine): State<Engine>) -> Response {
    match engine.check_ready() {
        Ok(()) => "ok\n".into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}

async fn metrics(State(engine): State<Engine>, headers: HeaderMap) -> Response {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    const OLD_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or("*/*");
    let takes_new = accept.contains("openmetrics") || !accept.contains("text/plain");
    match metrics::render(&engine.status()) {
        Ok(text) if takes_new => ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Ok(text) => ([(header::CONTENT_TYPE, OLD_FORMAT)], metrics::in_old_format(&text)).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

async fn status(State(engine): State<Engine>) -> Response {
    Json(engine.status()).into_response()
}

/// Has the cluster forget a member. `DELETE`, so that no web page can have a browser do it.
async fn forget(State(engine): State<Engine>, Path(name): Path<String>) -> Response {
    let Ok(node) = name.parse::<NodeId>() else {
        return (StatusCode::BAD_REQUEST, format!("{name:?} is no node's name\n")).into_response();
    };
    match engine.forget(&node) {
        Ok(()) => Json(serde_json::json!({ "forgotten": node })).into_response(),
        Err(error) => {
            let code = match error {
                ForgetError::Unknown(_) => StatusCode::NOT_FOUND,
                ForgetError::Stopped => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::CONFLICT,
            };
            (code, format!("{error}\n")).into_response()
        }
    }
}

async fn config_history(State(engine): State<Engine>) -> Response {
    Json(engine.configuration_history()).into_response()
}

async fn slots(State(engine): State<Engine>) -> Response {
    Json(engine.slots()).into_response()
}

async fn members(State(engine): State<Engine>) -> Response {
    Json(engine.status().members).into_response()
}
