//! A handler whose responses a request dictates, and the functions that send requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderName;
use axum::response::Response;
use axum::routing::any;
use http_body_util::BodyExt;
use rumour::Node;
use rumour::layers::ResponseCacheLayer;
use tokio::time::timeout;
use tower_service::Service;

use crate::PATIENCE;

pub(super) type Headers<'a> = &'a [(&'a str, &'a str)];

pub(super) const FRESH: (&str, &str) = ("reply-cache-control", "max-age=60");

/// Responds with the number of its call, and with the request's headers `reply-NAME` as `NAME`. It takes its
/// status from `reply-status`, and reports the conditions that it received in `conditions`.
pub(super) fn origin(calls: &Arc<AtomicU32>) -> Router {
    let calls = calls.clone();
    let handler = async move |request: Request| {
        let mut response = Response::new(Body::from((calls.fetch_add(1, SeqCst) + 1).to_string()));
        for (name, value) in request.headers() {
            if let Some(name) = name.as_str().strip_prefix("reply-") {
                response.headers_mut().append(name.parse::<HeaderName>().unwrap(), value.clone());
            }
        }
        if let Some(status) = response.headers_mut().remove("status") {
            *response.status_mut() = status.as_bytes().try_into().unwrap();
        }
        for value in
            ["if-none-match", "if-modified-since"].iter().filter_map(|name| request.headers().get(*name))
        {
            response.headers_mut().append("conditions", value.clone());
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
        response
    };
    Router::new().route("/{name}", any(handler))
}

pub(super) fn cached(node: &Node) -> Router {
    origin(&Arc::default()).layer(ResponseCacheLayer::new(&node.cache()))
}

pub(super) fn request(line: &str, headers: Headers<'_>) -> Request {
    let (method, path) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path);
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
    request.body(Body::empty()).unwrap()
}

/// Returns the response as soon as its headers have arrived.
pub(super) async fn open(app: &Router, request: Request) -> Response {
    timeout(PATIENCE, app.clone().call(request)).await.expect("the headers arrive").unwrap()
}

pub(super) async fn read(response: Response) -> Response<String> {
    let (parts, body) = response.into_parts();
    Response::from_parts(parts, String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap())
}

pub(super) async fn send(app: &Router, line: &str, headers: Headers<'_>) -> Response<String> {
    read(open(app, request(line, headers)).await).await
}

pub(super) async fn body(app: &Router, path: &str, headers: Headers<'_>) -> String {
    send(app, &format!("GET {path}"), headers).await.into_body()
}
