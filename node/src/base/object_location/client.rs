//! The HTTP client for an S3 server, which counts the bytes that it moves.
//!
//! An upload must succeed however slow the link is. The client of `object_store` can limit only its total time, whereas
//! the count lets the caller end just a transfer that has stalled.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody};
use reqwest::{Body, Certificate};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The step in which the progress of an upload is counted.
const CHUNK_BYTES: usize = 16 << 10;

#[derive(Debug, Clone)]
pub(super) struct CountingClient {
    http: reqwest::Client,
    pub(super) moved_bytes: Arc<AtomicU64>,
}

impl CountingClient {
    /// Creates a client that trusts `authorities` besides those of the system.
    pub(super) fn new(authorities: Vec<Certificate>, allows_http: bool) -> reqwest::Result<Self> {
        // reqwest panics without a default crypto provider. A provider that the embedding service installed is kept.
        let _ = rumour_transport::certificates::provider().install_default();
        let builder = reqwest::Client::builder()
            .user_agent(concat!("rumour/", env!("CARGO_PKG_VERSION")))
            .tls_certs_merge(authorities)
            .https_only(!allows_http)
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_only()
            // Another crate may enable reqwest's decompression, but an object must arrive as it is stored.
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate();
        Ok(Self { http: builder.build()?, moved_bytes: Arc::default() })
    }

    /// Sends a request. It has no timeout: the caller watches `moved_bytes`, or limits the time.
    pub(super) async fn execute(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().clone().collect().await?.to_bytes();
        let request = request.map(|_| self.upload(bytes)).try_into();
        let request = request.map_err(|error| failure(HttpErrorKind::InvalidRequest, error))?;
        // `object_store` retries this kind for every method, and every request of this crate may be repeated.
        let mut reply =
            self.http.execute(request).await.map_err(|error| failure(HttpErrorKind::Request, error))?;

        let mut response = HttpResponse::new(Bytes::new().into());
        *response.status_mut() = reply.status();
        std::mem::swap(response.headers_mut(), reply.headers_mut());
        *response.body_mut() = self.download(reply.into());
        Ok(response)
    }

    fn download(&self, body: Body) -> HttpResponseBody {
        let moved_bytes = self.moved_bytes.clone();
        let counted = body.map_frame(move |frame| {
            moved_bytes.fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Relaxed);
            frame
        });
        HttpResponseBody::new(counted.map_err(|error| failure(HttpErrorKind::Interrupted, error)))
    }

    fn upload(&self, bytes: Bytes) -> Body {
        if bytes.len() <= CHUNK_BYTES {
            return bytes.into();
        }
        let moved_bytes = self.moved_bytes.clone();
        Body::wrap_stream(stream::iter((0..bytes.len()).step_by(CHUNK_BYTES)).map(move |start| {
            let chunk = bytes.slice(start..bytes.len().min(start + CHUNK_BYTES));
            moved_bytes.fetch_add(chunk.len() as u64, Relaxed);
            Ok::<_, Infallible>(chunk)
        }))
    }
}

fn failure(kind: HttpErrorKind, error: reqwest::Error) -> HttpError {
    HttpError::new(kind, error.without_url())
}
