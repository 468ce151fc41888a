//! The admin routes as a part of a service's own router.

use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use axum::{Extension, Router};
use tokio_util::task::AbortOnDropHandle;

use super::access::{self, Access};
use super::{AdminTokens, count_refusals, monitoring, overview, routes};
use crate::engine::Engine;

/// The routes of the admin port, for a service to mount in its own `axum` router. Requires the feature `admin`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::local().await?;
/// use rumour::admin::{AdminRoutes, AdminTokens};
///
/// let tokens = AdminTokens::default();
/// tokens.set(&["a long random token"], &["a read-only token"]);
/// let admin = AdminRoutes::with_tokens(node.engine(), tokens).named(["shop.example"]);
/// let app: axum::Router = axum::Router::new()
///     .merge(AdminRoutes::monitoring(node.engine()))
///     .nest("/cache", admin.into_router());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing is served until the router is mounted"]
pub struct AdminRoutes {
    engine: Engine,
    access: Access,
}

impl AdminRoutes {
    /// Returns only `/healthz`, `/readyz` and `/metrics`, which need no token.
    pub fn monitoring<S>(engine: Engine) -> Router<S> {
        monitoring().with_state(engine)
    }

    /// Prepares all routes, for clients with one of these tokens. While there are no tokens, only the health checks
    /// and the page's static files are served.
    pub fn with_tokens(engine: Engine, tokens: AdminTokens) -> Self {
        Self { engine, access: Access { tokens, needs_token: true, ..Access::default() } }
    }

    /// Prepares all routes without authentication, for a service that adds its own. Whoever reaches them can remove
    /// members, reset locks and restore snapshots.
    pub fn unprotected(engine: Engine) -> Self {
        // The service may listen on loopback, where a web page could otherwise reach the routes by DNS rebinding.
        Self { engine, access: Access { is_on_loopback: true, ..Access::default() } }
    }

    /// Accepts only requests whose `Host` is one of these names, an IP address or `localhost`. Browsers need this
    /// to open the page under a host name.
    pub fn named(mut self, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.access.hosts = hosts.into_iter().map(Into::into).collect();
        self
    }

    /// Returns the router. Call it within a `tokio` runtime: a task samples the figures for the page's charts until
    /// the router is dropped.
    pub fn into_router<S: Clone + Send + Sync + 'static>(self) -> Router<S> {
        let Self { engine, access } = self;
        let history = Arc::default();
        count_refusals(&engine, access.refused.clone());
        let sampling = tokio::spawn(overview::sample_loop(engine.clone(), Arc::clone(&history)));
        routes(engine, None, history)
            .route_layer(from_fn_with_state(Arc::new(access), access::guard))
            .route_layer(Extension(Arc::new(AbortOnDropHandle::new(sampling))))
            .with_state(())
    }
}
