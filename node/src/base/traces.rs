//! Distributed tracing: one span per operation, with a child span on each side of every message to an owner.
//!
//! Requests from many clients are batched, so trace contexts are not passed along with them. Instead, this
//! module records the keys of traced operations, and a message that contains one of these keys carries its
//! trace context.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::base::lock_order::Mutex;

/// Maximum number of keys followed at a time. Further operations get only their own span.
const FOLLOWED_LIMIT: usize = 1024;
/// Maximum number of followed keys per operation, and of traces per message.
const PER_OPERATION_LIMIT: usize = 16;
/// The time after which the replication of a write is no longer traced.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(5);

/// The context of a parent span, as in the W3C Trace Context `traceparent` header.
///
/// ```
/// let parent: rumour::traces::TraceParent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse()?;
/// assert!(parent.is_sampled);
/// # Ok::<(), rumour::traces::InvalidTraceParent>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TraceParent {
    /// The trace ID.
    pub trace_id: u128,
    /// The span ID.
    pub span_id: u64,
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

/// The error for a string that is not a valid `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid traceparent: expected 00-<32 hex digits>-<16 hex digits>-<2 hex digits>")]
#[non_exhaustive]
pub struct InvalidTraceParent;

impl FromStr for TraceParent {
    type Err = InvalidTraceParent;

    fn from_str(text: &str) -> Result<Self, InvalidTraceParent> {
        let mut parts = text.trim().split('-');
        let mut number = |digits: usize| {
            let part = parts
                .next()
                .filter(|part| part.len() == digits && part.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
            u128::from_str_radix(part, 16).ok()
        };
        match [2, 32, 16, 2].map(&mut number) {
            [Some(..0xff), Some(trace_id @ 1..), Some(span_id @ 1..), Some(flags)] => {
                Ok(Self { trace_id, span_id: span_id as u64, is_sampled: flags & 1 == 1 })
            }
            _ => Err(InvalidTraceParent),
        }
    }
}

/// The role of a span in a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpanKind {
    /// A call of the Rust API.
    Internal,
    /// This node handles a request from a Redis client or a peer.
    Server,
    /// This node sends a request to a peer.
    Client,
}

/// A span that has just ended. It contains no cache keys or values.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// The span name: a Redis command, `read` or `write` for the Rust API, or `read`, `query` or `replicate`
    /// between nodes.
    pub name: &'static str,
    /// The span's role.
    pub kind: SpanKind,
    /// The trace ID and this span's ID.
    pub context: TraceParent,
    /// The ID of the parent span.
    pub parent_id: Option<u64>,
    /// The node on the other side.
    pub peer: Option<NodeId>,
    /// The span's duration.
    pub took: Duration,
    /// The error message, if the operation failed with a known cause.
    pub error: Option<String>,
}

/// A receiver of a node's spans; see [`NodeBuilder::traces`](crate::NodeBuilder::traces).
pub trait SpanSink: fmt::Debug + Send + Sync + 'static {
    /// Receives a span as soon as it ends. Called on the node's own threads, so it must not block.
    fn take(&self, span: Span);
}

/// A span in progress, which is sent to the sink when it is dropped.
#[derive(Debug)]
pub(crate) struct OpenSpan {
    span: Span,
    began: Instant,
    sink: Arc<dyn SpanSink>,
    /// A liveness token. While it exists, reads of the operation's keys are attributed to this span.
    is_open: Arc<()>,
}

impl OpenSpan {
    pub(crate) fn context(&self) -> TraceParent {
        self.span.context
    }

    pub(crate) fn set_error(&mut self, error: Option<&str>) {
        self.span.error = error.map(str::to_owned);
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        self.sink.take(Span { took: self.began.elapsed(), ..self.span.clone() });
    }
}

#[derive(Debug)]
struct Followed {
    operation: TraceParent,
    since: Instant,
    is_open: std::sync::Weak<()>,
    /// For a write, the peers that it was already sent to. `None` for a read.
    sent_to: Option<Vec<NodeId>>,
}

/// Creates the spans of one node.
#[derive(Debug)]
pub(crate) struct Tracer {
    sink: Arc<dyn SpanSink>,
    share: f64,
    rng: Mutex<SmallRng>,
    follows_any: AtomicBool,
    /// The latest traced operation for each key.
    followed: Mutex<BTreeMap<Bytes, Followed>>,
}

impl Tracer {
    pub(crate) fn new(sink: Arc<dyn SpanSink>, share: f64, seed: u64) -> Self {
        let rng = Mutex::new(SmallRng::seed_from_u64(seed));
        Self { sink, share, rng, follows_any: AtomicBool::new(false), followed: Mutex::default() }
    }

    /// Draws the number of commands on a connection up to and including the next traced one.
    pub(crate) fn commands_until_next(&self) -> u64 {
        match self.share {
            share if share >= 1.0 => 1,
            share if share > 0.0 => {
                (((1.0 - self.rng.lock().random::<f64>()).ln() / (-share).ln_1p()) as u64).saturating_add(1)
            }
            _ => u64::MAX,
        }
    }

    fn begin(
        &self,
        name: &'static str,
        kind: SpanKind,
        parent: Option<TraceParent>,
        peer: Option<&NodeId>,
    ) -> OpenSpan {
        let (trace_id, span_id): (u128, u64) = self.rng.lock().random();
        let context = TraceParent {
            trace_id: parent.map_or(trace_id, |parent| parent.trace_id),
            span_id: span_id.max(1),
            is_sampled: true,
        };
        let parent_id = parent.map(|parent| parent.span_id);
        let peer = peer.cloned();
        let span = Span { name, kind, context, parent_id, peer, took: Duration::ZERO, error: None };
        OpenSpan { span, began: Instant::now(), sink: Arc::clone(&self.sink), is_open: Arc::default() }
    }

    /// Starts the span of an operation. An operation without a parent is a Redis command.
    pub(crate) fn operation<'a>(
        &self,
        name: &'static str,
        writes: bool,
        parent: Option<TraceParent>,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> OpenSpan {
        let span = self.begin(name, parent.map_or(SpanKind::Server, |_| SpanKind::Internal), parent, None);
        let mut followed = self.followed.lock();
        for key in keys.take(PER_OPERATION_LIMIT.min(FOLLOWED_LIMIT - followed.len())) {
            let is_open = Arc::downgrade(&span.is_open);
            let sent_to = writes.then(Vec::new);
            followed.insert(
                Bytes::copy_from_slice(key),
                Followed { operation: span.context(), since: span.began, is_open, sent_to },
            );
        }
        self.follows_any.store(!followed.is_empty(), Relaxed);
        span
    }

    /// Stops following the keys of finished reads and old writes. Must be called regularly.
    pub(crate) fn forget_old(&self, now: Instant) {
        let mut followed = self.followed.lock();
        followed.retain(|_, one| {
            one.is_open.strong_count() > 0 || one.sent_to.is_some() && now < one.since + FOLLOW_TIMEOUT
        });
        self.follows_any.store(!followed.is_empty(), Relaxed);
    }

    pub(crate) fn follows_any(&self) -> bool {
        self.follows_any.load(Relaxed)
    }

    /// Returns the open traced operations on these keys, for a read request to a peer.
    pub(crate) fn reading<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Vec<TraceParent> {
        self.operations(keys, |one| one.is_open.strong_count() > 0)
    }

    /// Returns the traced writes to these keys that were not yet sent to `peer`, and marks them as sent.
    pub(crate) fn writing<'a>(
        &self,
        peer: &NodeId,
        keys: impl Iterator<Item = &'a Bytes>,
    ) -> Vec<TraceParent> {
        self.operations(keys, |one| {
            one.sent_to
                .as_mut()
                .filter(|sent_to| !sent_to.contains(peer))
                .map(|sent_to| sent_to.push(peer.clone()))
                .is_some()
        })
    }

    fn operations<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
        mut is_meant: impl FnMut(&mut Followed) -> bool,
    ) -> Vec<TraceParent> {
        let mut followed = self.followed.lock();
        let mut operations = Vec::new();
        for key in keys {
            if let Some(one) = followed.get_mut(key)
                && is_meant(one)
                && !operations.contains(&one.operation)
            {
                operations.push(one.operation);
            }
        }
        operations
    }

    /// Starts a child span of each parent for one message. The spans count as failed unless they are ended
    /// explicitly.
    pub(crate) fn message(
        &self,
        name: &'static str,
        kind: SpanKind,
        peer: &NodeId,
        parents: Vec<TraceParent>,
    ) -> MessageSpans {
        let mut spans: Vec<_> = parents
            .into_iter()
            .take(PER_OPERATION_LIMIT)
            .map(|parent| self.begin(name, kind, Some(parent), Some(peer)))
            .collect();
        spans.iter_mut().for_each(|span| span.set_error(Some("no answer")));
        MessageSpans(spans)
    }
}

/// The spans of one message on one side.
#[derive(Debug, Default)]
pub(crate) struct MessageSpans(Vec<OpenSpan>);

impl MessageSpans {
    /// Returns the contexts to send to the peer, or `None` if the message is not traced.
    pub(crate) fn contexts(&self) -> Option<Vec<TraceParent>> {
        (!self.0.is_empty()).then(|| self.0.iter().map(OpenSpan::context).collect())
    }

    pub(crate) fn end(mut self, error: Option<&str>) {
        self.0.iter_mut().for_each(|span| span.set_error(error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_traceparents_are_rejected() {
        let good = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";
        let parent = TraceParent {
            trace_id: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736,
            span_id: 0xf0_67aa_0ba9_02b7,
            is_sampled: false,
        };
        assert_eq!(format!(" {}\r\n", good.to_uppercase()).parse(), Ok(parent));
        for bad in [
            "",
            &good[1..],
            &good[..52],
            &good.replace("00-4", "ff-4"),
            &good.replace("00f067aa0ba902b7", &"0".repeat(16)),
            &good.replace("4b", "+b"),
        ] {
            assert_eq!(bad.parse::<TraceParent>(), Err(InvalidTraceParent), "{bad}");
        }
    }
}
