//! The static files of the admin page.

use axum::Router;
use axum::extract::OriginalUri;
use axum::http::header;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

const FILES: [(&str, &str, &str); 3] = [
    ("/index.html", "text/html; charset=utf-8", include_str!("index.html")),
    ("/page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("page.js")),
];

pub(super) fn routes() -> Router {
    let routes = Router::new().route("/", get(root));
    FILES.into_iter().fold(routes, |routes, file| routes.route(file.0, get(async move || respond(file))))
}

/// The page's links are relative, so they need a trailing slash when a service has nested the routes.
async fn root(OriginalUri(uri): OriginalUri) -> Response {
    match uri.path().rsplit('/').next().unwrap_or_default() {
        "" => respond(FILES[0]),
        folder => Redirect::temporary(&format!("./{folder}/index.html")).into_response(),
    }
}

fn respond((_, kind, text): (&str, &'static str, &'static str)) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, "default-src 'self'; frame-ancestors 'none'"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}
