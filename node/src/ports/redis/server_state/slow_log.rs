//! The log of recent slow requests, for `SLOWLOG`.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use crate::ports::redis::protocol::Args;

/// The duration from which a request is logged. This and the other limits here are the defaults of Redis.
pub(crate) const SLOW: Duration = Duration::from_millis(10);
/// The maximum number of requests in the log.
pub(crate) const ENTRIES_LIMIT: usize = 128;
/// The maximum number of arguments kept per request. If there were more, the last entry says how many were
/// omitted.
const ARGS_LIMIT: usize = 32;
/// The maximum number of bytes kept per argument.
const ARG_BYTES_LIMIT: usize = 128;

/// The log of one server.
#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// The logged requests, newest first.
    requests: VecDeque<SlowRequest>,
    next_id: i64,
}

/// A logged slow request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlowRequest {
    pub(crate) id: i64,
    /// The completion time, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    pub(crate) took: Duration,
    /// The arguments, shortened to the log's limits.
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) peer: SocketAddr,
    /// The client's name, or empty if it has none.
    pub(crate) client: String,
}

impl SlowLog {
    pub(crate) fn add(
        &mut self,
        args: Args<'_>,
        took: Duration,
        at_ms: u64,
        peer: SocketAddr,
        client: String,
    ) {
        self.requests.truncate(ENTRIES_LIMIT - 1);
        self.requests.push_front(SlowRequest {
            id: self.next_id,
            at_ms,
            took,
            args: shortened(args),
            peer,
            client,
        });
        self.next_id += 1;
    }

    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(crate) fn clear(&mut self) {
        self.requests.clear();
    }

    /// Returns at most `count` of the newest requests.
    pub(crate) fn latest(&self, count: usize) -> Vec<SlowRequest> {
        self.requests.iter().take(count).cloned().collect()
    }
}

pub(super) fn shortened(args: Args<'_>) -> Vec<Vec<u8>> {
    let kept = if args.len() > ARGS_LIMIT { ARGS_LIMIT - 1 } else { args.len() };
    let kept_of = |arg: &[u8]| match arg.len().checked_sub(ARG_BYTES_LIMIT) {
        None | Some(0) => arg.to_vec(),
        Some(more) => [&arg[..ARG_BYTES_LIMIT], format!("... ({more} more bytes)").as_bytes()].concat(),
    };
    let mut shortened: Vec<_> = args.from(0).take(kept).map(kept_of).collect();
    if kept < args.len() {
        shortened.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    shortened
}
