//! Distributed traces: a span for an operation, and below it one on each side of every message to an owner.
//!
//! Requests of many clients travel together, so no context is handed down with them. Instead the keys of traced operations are
//! noted here, and a message that has such a key takes its trace along.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Keys that are followed at a time; of further operations there is only their own span.
const FOLLOWED_LIMIT: usize = 1024;
/// The same for one operation, and the traces of one message.
const AT_ONCE_LIMIT: usize = 16;
/// A write that leaves later than this is not traced any more.
const FOLLOWED_FOR: Duration = Duration::from_secs(5);

/// A span that others can lie below, as the header `traceparent` of W3C Trace Context names it.
///
/// ```
/// let parent: rumour::traces::TraceParent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse()?;
/// assert!(parent.is_sampled);
/// # Ok::<(), rumour::traces::InvalidTraceParent>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TraceParent {
    /// The trace.
    pub trace_id: u128,
    /// The span.
    pub span_id: u64,
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

/// A text is no `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no traceparent: expected 00-, 32 hexadecimal digits, -, 16 more, - and 2 more")]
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

/// Which side of a call a span is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpanKind {
    /// A call of the Rust API.
    Internal,
    /// This node answers a Redis client or a peer.
    Server,
    /// This node asks a peer.
    Client,
}

/// A span that has just ended. It has no key and no value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// A Redis command, `read` or `write` of the Rust API, or between nodes `read`, `query` or `replicate`.
    pub name: &'static str,
    /// Which side it is.
    pub kind: SpanKind,
    /// Its trace and its own identifier.
    pub context: TraceParent,
    /// The span that it lies below.
    pub parent_id: Option<u64>,
    /// The node on the other side.
    pub peer: Option<NodeId>,
    /// How long ago it began.
    pub took: Duration,
    /// Why it failed, if that is known.
    pub error: Option<String>,
}

/// Where a node's spans go; see [`NodeBuilder::traces`](crate::NodeBuilder::traces).
pub trait SpanSink: fmt::Debug + Send + Sync + 'static {
    /// Called at the moment that the span ends, on the node's own threads: it must not wait.
    fn take(&self, span: Span);
}

/// A span that goes to the sink when it is dropped.
#[derive(Debug)]
pub(crate) struct OpenSpan {
    span: Span,
    began: Instant,
    sink: Arc<dyn SpanSink>,
    /// While anybody has this, reads of the operation's keys belong to it.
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
    /// Of a write: the peers that it was sent to.
    sent_to: Option<Vec<NodeId>>,
}

/// Makes the spans of one node.
#[derive(Debug)]
pub(crate) struct Tracer {
    sink: Arc<dyn SpanSink>,
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only the Redis door begins traces"))]
    share: f64,
    rng: Mutex<SmallRng>,
    follows_any: AtomicBool,
    /// Of several operations on one key the latest.
    followed: Mutex<BTreeMap<Bytes, Followed>>,
}

impl Tracer {
    pub(crate) fn new((sink, share): (Arc<dyn SpanSink>, f64), seed: u64) -> Self {
        let rng = Mutex::new(SmallRng::seed_from_u64(seed));
        Self { sink, share, rng, follows_any: AtomicBool::new(false), followed: Mutex::default() }
    }

    /// How many commands of a connection there are until the next that is traced, that one included.
    #[cfg(feature = "redis")]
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
        let (parent_id, peer) = (parent.map(|parent| parent.span_id), peer.cloned());
        let span = Span { name, kind, context, parent_id, peer, took: Duration::ZERO, error: None };
        OpenSpan { span, began: Instant::now(), sink: Arc::clone(&self.sink), is_open: Arc::default() }
    }

    /// Begins the span of an operation. Without a parent it is a Redis command.
    pub(crate) fn operation<'a>(
        &self,
        (name, writes): (&'static str, bool),
        parent: Option<TraceParent>,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> OpenSpan {
        let span = self.begin(name, parent.map_or(SpanKind::Server, |_| SpanKind::Internal), parent, None);
        let mut followed = self.followed.lock();
        for key in keys.take(AT_ONCE_LIMIT.min(FOLLOWED_LIMIT - followed.len())) {
            let (is_open, sent_to) = (Arc::downgrade(&span.is_open), writes.then(Vec::new));
            followed.insert(
                Bytes::copy_from_slice(key),
                Followed { operation: span.context(), since: span.began, is_open, sent_to },
            );
        }
        self.follows_any.store(!followed.is_empty(), Relaxed);
        span
    }

    /// Call it regularly.
    pub(crate) fn forget_old(&self, now: Instant) {
        let mut followed = self.followed.lock();
        followed.retain(|_, one| {
            one.is_open.strong_count() > 0 || one.sent_to.is_some() && now < one.since + FOLLOWED_FOR
        });
        self.follows_any.store(!followed.is_empty(), Relaxed);
    }

    pub(crate) fn follows_any(&self) -> bool {
        self.follows_any.load(Relaxed)
    }

    /// The operations that wait for what a peer says of these keys.
    pub(crate) fn reading<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Vec<TraceParent> {
        self.operations(keys, |one| one.is_open.strong_count() > 0)
    }

    /// The operations that have written these keys, and were not sent to this peer before.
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
        let (mut followed, mut operations) = (self.followed.lock(), Vec::new());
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

    /// A span below each of these, for one message. They count as failed until it is said otherwise.
    pub(crate) fn message(
        &self,
        name: &'static str,
        kind: SpanKind,
        peer: &NodeId,
        parents: Vec<TraceParent>,
    ) -> MessageSpans {
        let mut spans: Vec<_> = parents
            .into_iter()
            .take(AT_ONCE_LIMIT)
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
    /// What the other side is told; `None` if the message is not traced.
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
    fn only_a_whole_traceparent_is_one() {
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
