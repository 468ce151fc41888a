//! `GET /api/v1/inspect?key=&database=&escaped=` and `GET /api/v1/verify`, which compare the owners' copies.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::access::Right;
use super::{json_for, operation};
use crate::base::database::{JOURNAL, database_prefix};
use crate::engine::Engine;

/// Lets one verification run at a time, which bounds their memory and traffic.
#[derive(Clone, Default)]
pub(super) struct VerifyQueue(Arc<Mutex<()>>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Lookup {
    key: String,
    #[serde(default)]
    database: u8,
    #[serde(default)]
    escaped: bool,
}

pub(super) async fn inspect(
    State(engine): State<Engine>,
    Extension(right): Extension<Right>,
    Query(asked): Query<Lookup>,
) -> Response {
    if asked.database > JOURNAL {
        return (StatusCode::BAD_REQUEST, "no such database: clients use 0 to 15\n").into_response();
    }
    let name = if asked.escaped { unescape(&asked.key) } else { Some(asked.key.into_bytes()) };
    let Some(name) = name else {
        return (StatusCode::BAD_REQUEST, "invalid escape: write a byte as in \\x00\n").into_response();
    };
    let key = [database_prefix(asked.database), name].concat();
    match engine.inspect_key(&key).await {
        Ok(inspection) => json_for(right, &inspection),
        Err(error) => (StatusCode::CONFLICT, format!("{error}\n")).into_response(),
    }
}

pub(super) async fn verify(
    State(engine): State<Engine>,
    Extension(right): Extension<Right>,
    Extension(queue): Extension<VerifyQueue>,
) -> Response {
    let work = async move {
        let _turn = queue.0.lock().await;
        let mut report = engine.verify().await?;
        if right != Right::Change {
            for difference in &mut report.differences {
                "(left out)".clone_into(&mut difference.key);
            }
        }
        Ok::<_, String>(report)
    };
    operation::stream(Box::pin(work), || None)
}

/// Reverses `escape_ascii`.
fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = text.bytes();
    let mut key = Vec::new();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            key.push(byte);
            continue;
        }
        key.push(match bytes.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'x' => {
                u8::from_str_radix(std::str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?
            }
            quoted @ (b'\\' | b'\'' | b'"') => quoted,
            _ => return None,
        });
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_escaped_byte_is_restored() {
        let key: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(unescape(&key.escape_ascii().to_string()), Some(key));
        for invalid in ["\\", "\\x0", "\\xzz", "\\q"] {
            assert_eq!(unescape(invalid), None, "{invalid}");
        }
    }
}
