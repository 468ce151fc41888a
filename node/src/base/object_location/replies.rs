//! Checks the replies of an S3 server before `object_store` interprets them.
//!
//! `object_store` looks only at the status code. It would treat an error document with status 200 as a
//! success or an empty listing, and a proxy's 404 page as a missing object. It also fails a read on a
//! non-ASCII header that rumour does not need.

use std::fmt;

use async_trait::async_trait;
use futures_util::TryStreamExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use reqwest::header::{CONTENT_LENGTH, ETAG, HeaderMap, IF_NONE_MATCH, LAST_MODIFIED};
use reqwest::{Method, StatusCode};

use super::client::CountingClient;
use super::xml::{element, root_is, usable_listing};

/// The maximum size of a buffered response. It fits a page of 1,000 fully escaped keys of maximum length.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
const ERROR_BYTES_MAX: usize = 16 << 10;
const MESSAGE_CHARS_MAX: usize = 200;

/// An error reply. Only its code and message are kept, because the rest may repeat the request with its session token.
#[derive(Debug, thiserror::Error)]
pub(super) struct ErrorReply {
    status: StatusCode,
    code: String,
    message: String,
}

impl ErrorReply {
    fn new(status: StatusCode, body: &str) -> Self {
        let field = |name| {
            let text = element(body, name).unwrap_or_default().chars();
            text.filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect()
        };
        Self { status, code: field("Code"), message: field("Message") }
    }

    pub(super) fn advice(&self) -> &'static str {
        match (self.status.as_u16(), self.code.as_str()) {
            (_, "NoSuchBucket") => "create the bucket, or correct its name",
            (_, "RequestTimeTooSkewed") => "correct this machine's clock",
            _ if self.is_archived() => "the object is archived: restore it in the bucket",
            (301, _) | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                "set AWS_REGION to the bucket's region"
            }
            (507, _) | (_, "QuotaExceeded") => "free some space in the bucket",
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired") => {
                "check the credentials and their permissions on the bucket"
            }
            _ if self.is_transient() => "try again later",
            _ => "check that AWS_ENDPOINT names an S3 server that supports this request",
        }
    }

    /// Returns whether the settings or permissions are wrong, so that retrying does not help.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self.status.as_u16(), 401 | 403 | 404)
    }

    pub(super) fn is_archived(&self) -> bool {
        self.code == "InvalidObjectState"
    }

    fn is_transient(&self) -> bool {
        match self.status.as_u16() {
            200..300 => !self.code.is_empty(),
            408 | 409 | 429 | 500 | 502..=504 => true,
            _ => self.code == "RequestTimeout",
        }
    }

    /// Returns whether a 404 refers to the object, rather than to its bucket or a wrong address.
    fn is_about_object(&self) -> bool {
        !self.code.is_empty() && !self.code.contains("Bucket") && !self.code.contains("AccessPoint")
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code.as_str() {
            "" => write!(f, "the server answered {} without an S3 document", self.status),
            code => write!(f, "the server answered {} with the error {code} ({})", self.status, self.message),
        }
    }
}

impl From<ErrorReply> for HttpError {
    fn from(reply: ErrorReply) -> Self {
        // `object_store` retries `Request` errors for every HTTP method, and never retries `Unknown` errors.
        Self::new(if reply.is_transient() { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, reply)
    }
}

/// An HTTP client that checks every reply.
#[derive(Debug, Clone)]
pub(super) struct CheckingClient(pub(super) CountingClient);

impl HttpConnector for CheckingClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    List,
    Read,
    /// A write that must fail if the object exists.
    Create,
    Change,
}

impl Operation {
    fn of(request: &HttpRequest) -> Self {
        let mut query = request.uri().query().unwrap_or_default().split('&');
        match *request.method() {
            Method::GET if query.any(|pair| pair == "list-type=2") => Self::List,
            Method::GET | Method::HEAD => Self::Read,
            _ if request.headers().contains_key(IF_NONE_MATCH) => Self::Create,
            _ => Self::Change,
        }
    }
}

#[async_trait]
impl HttpService for CheckingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let operation = Operation::of(&request);
        let (mut head, body) = self.0.execute(request).await?.into_parts();
        head.headers = usable_headers(&head.headers);
        if operation == Operation::Read && head.status.is_success() && is_certainly_object(&head.headers) {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let body = checked_body(operation, head.status, read_document(body).await?)?;
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Returns the body to pass on, unless the reply is an error that the caller cannot act on.
fn checked_body(operation: Operation, status: StatusCode, body: Vec<u8>) -> Result<Vec<u8>, HttpError> {
    let text = String::from_utf8_lossy(&body);
    let error = ErrorReply::new(status, &text);
    match (status.as_u16(), operation) {
        (200..300, _) if root_is(&text, "Error") => Err(error.into()),
        (200..300, Operation::List) => usable_listing(&text)
            .map(String::into_bytes)
            .map_err(|problem| HttpError::new_boxed(HttpErrorKind::Decode, problem.into())),
        (_, Operation::List) => Err(error.into()),
        (200..300, Operation::Read) => Ok(body),
        // S3 confirms a PUT or a DELETE without a body, so an HTML page comes from some other server.
        (200..300, _) if !text.to_ascii_lowercase().contains("<html") => Ok(body),
        (404, _) if text.trim().is_empty() || error.is_about_object() => Ok(Vec::new()),
        // Some servers return 409 if the object exists, while S3 returns it for a race. The caller reads the
        // object to find out which.
        (304 | 412, _) | (409, Operation::Create) => Ok(Vec::new()),
        _ => Err(error.into()),
    }
}

/// Returns whether the response is certainly an object. A stored object may look like an error document, but
/// then it has an ETag.
fn is_certainly_object(headers: &HeaderMap) -> bool {
    let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    headers.contains_key(ETAG) || length.is_some_and(|length| length > ERROR_BYTES_MAX)
}

/// Omits the headers that `object_store` might fail to parse. The headers that rumour needs are always ASCII.
fn usable_headers(headers: &HeaderMap) -> HeaderMap {
    let usable = headers.iter().filter(|(name, value)| *name != LAST_MODIFIED && value.to_str().is_ok());
    usable.map(|(name, value)| (name.clone(), value.clone())).collect()
}

async fn read_document(body: HttpResponseBody) -> Result<Vec<u8>, HttpError> {
    let mut chunks = body.bytes_stream();
    let mut document = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        if document.len() + chunk.len() > DOCUMENT_BYTES_MAX {
            return Err(HttpError::new_boxed(HttpErrorKind::Decode, "the reply is too large".into()));
        }
        document.extend_from_slice(&chunk);
    }
    Ok(document)
}
