//! The static files of the admin page.

use axum::Router;
use axum::extract::OriginalUri;
use axum::http::header;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

pub(super) fn routes() -> Router {
    let style = async || respond("text/css; charset=utf-8", include_str!("page.css"));
    let script = async || respond("text/javascript; charset=utf-8", include_str!("page.js"));
    Router::new()
        .route("/", get(root))
        .route("/index.html", get(index))
        .route("/page.css", get(style))
        .route("/page.js", get(script))
}

async fn index() -> Response {
    respond("text/html; charset=utf-8", include_str!("index.html"))
}

/// The page's links are relative, so they need a trailing slash when a service has nested the routes.
async fn root(OriginalUri(uri): OriginalUri) -> Response {
    match uri.path().rsplit('/').next().unwrap_or_default() {
        "" => index().await,
        folder => Redirect::temporary(&format!("./{folder}/index.html")).into_response(),
    }
}

fn respond(content_type: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, "default-src 'self'; frame-ancestors 'none'"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}
