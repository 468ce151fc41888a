//! The static files of the admin page.

use axum::Router;
use axum::extract::OriginalUri;
use axum::http::header;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

#[derive(Clone, Copy)]
struct StaticFile {
    path: &'static str,
    content_type: &'static str,
    text: &'static str,
}

const FILES: [StaticFile; 3] = [
    StaticFile {
        path: "/index.html",
        content_type: "text/html; charset=utf-8",
        text: include_str!("index.html"),
    },
    StaticFile { path: "/page.css", content_type: "text/css; charset=utf-8", text: include_str!("page.css") },
    StaticFile {
        path: "/page.js",
        content_type: "text/javascript; charset=utf-8",
        text: include_str!("page.js"),
    },
];

pub(super) fn routes() -> Router {
    let routes = Router::new().route("/", get(root));
    FILES.into_iter().fold(routes, |routes, file| routes.route(file.path, get(async move || respond(file))))
}

/// The page's links are relative, so they need a trailing slash when a service has nested the routes.
async fn root(OriginalUri(uri): OriginalUri) -> Response {
    match uri.path().rsplit('/').next().unwrap_or_default() {
        "" => respond(FILES[0]),
        folder => Redirect::temporary(&format!("./{folder}/index.html")).into_response(),
    }
}

fn respond(file: StaticFile) -> Response {
    let headers = [
        (header::CONTENT_TYPE, file.content_type),
        (header::CONTENT_SECURITY_POLICY, "default-src 'self'; frame-ancestors 'none'"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, file.text).into_response()
}
