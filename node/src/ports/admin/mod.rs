//! The admin port: health, metrics and status over HTTP, for operators and their tools.
//!
//! It can change the cluster's membership and restore snapshots. The only cached values that it exposes are
//! those in conflict reports. Without [tokens](AdminDoor::asking_for), other machines get only the probes and
//! the metrics. If the Redis port needs a secret, so do values and changes here.
//!
//! A service can instead mount the routes in its own router, with [`AdminRoutes`].

mod access;
mod events;
mod inspection;
mod leave;
mod listener;
mod locks;
mod maintenance;
mod metrics;
mod mounted;
mod operation;
mod overview;
mod page;
mod redaction;
mod snapshots;

use std::future::IntoFuture;
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, put};
use axum::{Extension, Json, Router};
use futures_util::future::BoxFuture;
use rumour_transport::NodeId;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::base::lock_order::Mutex;
use crate::engine::Engine;
use crate::ports::common::{self, Admission, ClientLimits, DoorTls};
use crate::replica::error::ForgetError;
pub use access::AdminTokens;
use access::{Access, Caller, PortRules, Refusals, Right};
pub use leave::{LeaveDesk, LeaveProgress};
use listener::{CONNECTIONS_LIMIT, Listener};
pub use locks::LockReport;
pub use mounted::AdminRoutes;
use overview::History;
pub use overview::{Health, MemberFigures, MemberOverview, Overview, Sample, Verdict};
pub use redaction::without_data;

/// Maximum time for responses in flight to finish when the port closes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// An error from opening or running the admin port.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// Binding the address failed.
    #[error("cannot bind the admin port to {addr}: {source}; choose another address or port")]
    Listen {
        /// The configured address.
        addr: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
}

/// An admin port that is bound but not yet serving.
#[derive(Debug)]
pub struct AdminDoor {
    listener: TcpListener,
    local_addr: SocketAddr,
    leaving: Option<LeaveDesk>,
    tls: Option<DoorTls>,
    access: Access,
    is_protected: bool,
    is_for_monitoring: bool,
}

// Earlier releases had these traits. Shared state is replaced atomically, so a panic cannot leave it half
// updated.
impl UnwindSafe for AdminDoor {}
impl RefUnwindSafe for AdminDoor {}

impl AdminDoor {
    /// Binds the port.
    ///
    /// # Errors
    /// [`AdminError::Listen`] if the address cannot be bound.
    pub async fn bind(addr: SocketAddr) -> Result<Self, AdminError> {
        let failed = |source| AdminError::Listen { addr, source };
        let listener = TcpListener::bind(addr).await.map_err(failed)?;
        let local_addr = listener.local_addr().map_err(failed)?;
        let access =
            Access { is_on_loopback: local_addr.ip().to_canonical().is_loopback(), ..Access::default() };
        Ok(Self {
            listener,
            local_addr,
            leaving: None,
            tls: None,
            access,
            is_protected: true,
            is_for_monitoring: false,
        })
    }

    /// Serves HTTPS only.
    #[must_use]
    pub fn encrypted(self, tls: DoorTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Requires one of these tokens, except for `/healthz`, `/readyz` and the page's static files.
    #[must_use]
    pub fn asking_for(mut self, tokens: AdminTokens) -> Self {
        self.access.tokens = tokens;
        self
    }

    /// Turns protected mode on or off. It is on by default: without tokens or client certificates, other machines get
    /// only `/healthz`, `/readyz` and `/metrics`.
    #[must_use]
    pub fn protected_mode(self, is_protected: bool) -> Self {
        Self { is_protected, ..self }
    }

    /// Accepts only requests whose `Host` is one of these names, an IP address or `localhost`.
    #[must_use]
    pub fn named(mut self, hosts: Vec<String>) -> Self {
        self.access.hosts = hosts;
        self
    }

    /// Serves only `/healthz`, `/readyz` and `/metrics`, without tokens. Use this for a second address
    /// alongside the admin port.
    #[must_use]
    pub fn for_monitoring(self) -> Self {
        Self { is_for_monitoring: true, ..self }
    }

    /// Lets operators ask the node to leave. The code that runs the node receives the request through `desk`.
    /// Without this call, the route does not exist.
    #[must_use]
    pub fn leaving(self, desk: LeaveDesk) -> Self {
        Self { leaving: Some(desk), ..self }
    }

    /// Returns the listen address, with the port that was actually bound.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Serves until `stop` is cancelled. Responses in flight then get a short grace period to finish.
    pub fn run(self, engine: Engine, stop: CancellationToken) -> BoxFuture<'static, ()> {
        // Box the future, so that the server is compiled once in this crate and not in every program that
        // uses it.
        Box::pin(self.serve(engine, stop))
    }

    async fn serve(self, engine: Engine, stop: CancellationToken) {
        let Self { listener: tcp, local_addr, leaving, tls, mut access, is_protected, is_for_monitoring } =
            self;
        // Monitoring needs few connections, and the remaining file descriptors are for Redis clients.
        let admission = Admission::new(ClientLimits::new(if is_for_monitoring {
            CONNECTIONS_LIMIT / 4
        } else {
            CONNECTIONS_LIMIT
        }));
        let refused = Arc::clone(&access.refused);
        let mut sampling = JoinSet::new();
        let routes = if is_for_monitoring {
            tracing::info!(addr = %local_addr, "serving health and metrics");
            let refused = Arc::clone(&refused);
            engine.extend_status(move |status| {
                _ = status.refused.insert("metrics_connections".to_owned(), refused.connections.get());
            });
            monitoring().with_state(engine)
        } else {
            tracing::info!(addr = %local_addr, "serving the admin port");
            let tokens = access.tokens.clone();
            access.port = Some(PortRules { engine: engine.clone(), is_protected, tls: tls.clone() });
            let history = Arc::default();
            engine.extend_status(common::status_reporter(
                "admin",
                local_addr,
                Arc::clone(&admission),
                tls.clone(),
                move || is_protected || tokens.has_any(),
            ));
            count_refusals(&engine, Arc::clone(&refused));
            sampling.spawn(overview::sample_loop(engine.clone(), Arc::clone(&history)));
            routes(engine, leaving, history).layer(from_fn_with_state(Arc::new(access), access::guard))
        };
        let routes = routes.into_make_service_with_connect_info::<Caller>();
        let serving = axum::serve(Listener::new(tcp, tls, admission, refused), routes)
            .with_graceful_shutdown(stop.clone().cancelled_owned());
        let late = async {
            stop.cancelled().await;
            sleep(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            served = serving.into_future() => {
                if let Err(error) = served {
                    tracing::error!(%error, "the admin port closed");
                }
            }
            () = late => {}
        }
    }
}

fn count_refusals(engine: &Engine, refused: Arc<Refusals>) {
    engine.extend_status(move |status| {
        let Refusals { tokens, hosts, origins, handshakes, connections } = &*refused;
        let counts = [
            ("tokens", tokens),
            ("hosts", hosts),
            ("origins", origins),
            ("handshakes", handshakes),
            ("connections", connections),
        ];
        status.refused.extend(counts.map(|(reason, count)| (format!("admin_{reason}"), count.get())));
    });
}

fn monitoring() -> Router<Engine> {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
}

fn routes(engine: Engine, leaving: Option<LeaveDesk>, history: Arc<Mutex<History>>) -> Router {
    let sampled = Arc::clone(&history);
    let status = async move |State(engine): State<Engine>, Extension(right)| {
        json_for(right, &overview::status(&engine, &sampled))
    };
    let overview = async move |State(engine): State<Engine>, Extension(right)| {
        json_for(right, &overview::overview(&engine, &history))
    };
    let routes = match leaving {
        Some(desk) => {
            let leave = async move |State(engine): State<Engine>| leave::leave(engine, &desk);
            Router::new().route("/api/v1/leave", put(leave))
        }
        None => Router::new(),
    };
    routes
        .merge(monitoring())
        .route("/api/v1/overview", get(overview))
        .route("/api/v1/maintenance", put(maintenance::maintain))
        .route("/api/v1/locks", get(locks::list).delete(locks::reset))
        .route("/api/v1/status", get(status))
        .route("/api/v1/members", get(members))
        .route("/api/v1/members/{name}", delete(forget))
        .route("/api/v1/snapshots", get(snapshots::list).put(snapshots::create))
        .route("/api/v1/snapshots/check", put(snapshots::check))
        .route("/api/v1/snapshots/restore", put(snapshots::restore))
        .route("/api/v1/slots", get(slots))
        .route("/api/v1/inspect", get(inspection::inspect))
        .route("/api/v1/verify", get(inspection::verify).layer(Extension(inspection::VerifyQueue::default())))
        .route("/api/v1/config-history", get(config_history))
        .route("/api/v1/conflicts", get(events::conflicts))
        .route("/api/v1/events", get(events::events))
        .route("/api/v1/events/recent", get(recent_events))
        .with_state(engine)
        .merge(page::routes())
}

/// Liveness check: succeeds while the process is running.
async fn healthz() -> &'static str {
    "ok\n"
}

/// Readiness check: succeeds if the node serves as a cluster member and is not shutting down. With
/// `?caught-up`, the node must also hold all data of the slots that it currently owns. With `?majority`, it must
/// also reach a majority of the members.
async fn readyz(State(engine): State<Engine>, RawQuery(query): RawQuery) -> Response {
    let has =
        |name: &str| query.as_ref().is_some_and(|query| query.split(['&', '=']).any(|word| word == name));
    let caught_up = if has("caught-up") { engine.check_caught_up() } else { Ok(()) };
    let majority = if has("majority") { engine.check_majority() } else { Ok(()) };
    match caught_up.and_then(|()| engine.check_ready()).and(majority) {
        Ok(()) => "ok\n".into_response(),
        Err(error) => {
            let failures = engine.dial_failures().map_or_default(|failures| format!("; {failures}"));
            // Very slow members lose their connections, and only the outage names them.
            let outage = engine
                .routing()
                .check_primary()
                .err()
                .filter(|_| error == crate::replica::error::NotReady::NoMajority);
            let outage = outage.map_or_default(|outage| format!("; {outage}"));
            (StatusCode::SERVICE_UNAVAILABLE, format!("{error}{outage}{failures}\n")).into_response()
        }
    }
}

async fn metrics(State(engine): State<Engine>, headers: HeaderMap) -> Response {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    const PROMETHEUS_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or("*/*");
    let takes_new = accept.contains("openmetrics") || !accept.contains("text/plain");
    let exclusive_time = engine.borrow_execution_lock().exclusive_time();
    match metrics::render(&engine.status(), engine.coverage(), &engine.eviction(), exclusive_time) {
        Ok(text) if takes_new => ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Ok(text) => ([(header::CONTENT_TYPE, PROMETHEUS_FORMAT)], metrics::to_prometheus_format(&text))
            .into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

fn json_for(right: Right, value: &impl serde::Serialize) -> Response {
    (
        [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")],
        redaction::shown(value, right),
    )
        .into_response()
}

async fn recent_events(State(engine): State<Engine>, Extension(right): Extension<Right>) -> Response {
    json_for(right, &engine.recent_events())
}

/// Makes the cluster forget a member. The route uses `DELETE`, so that a web page cannot trigger it from a
/// browser.
async fn forget(State(engine): State<Engine>, Path(name): Path<String>) -> Response {
    let forgotten = match name.parse::<NodeId>() {
        Ok(node) => engine.forget(&node),
        Err(_) if name.contains(':') => engine.forget_seed(&name),
        Err(_) => {
            return (StatusCode::BAD_REQUEST, format!("{name:?} is not a valid node name\n")).into_response();
        }
    };
    match forgotten {
        Ok(()) => Json(serde_json::json!({ "forgotten": name })).into_response(),
        Err(error) => {
            let code = match error {
                ForgetError::Unknown(_) | ForgetError::UnknownSeed(_) => StatusCode::NOT_FOUND,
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
