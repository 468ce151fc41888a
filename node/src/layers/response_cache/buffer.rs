//! Reads a body into memory up to a limit, without losing it if it is longer.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};

/// Returns the whole body. If it exceeds `limit`, fails or has trailers, returns a body that yields the same.
pub(super) async fn buffer(mut body: Body, limit: usize) -> Result<Bytes, Body> {
    if body.size_hint().lower() > limit as u64 {
        return Err(body);
    }
    let mut read = BytesMut::new();
    while let Some(frame) = body.frame().await {
        match frame.as_ref().ok().and_then(Frame::data_ref) {
            Some(data) if read.len() + data.len() <= limit => read.extend_from_slice(data),
            _ => {
                let start = stream::iter([Ok(Frame::data(read.freeze())), frame]);
                return Err(Body::new(StreamBody::new(start.chain(BodyStream::new(body)))));
            }
        }
    }
    Ok(read.freeze())
}
