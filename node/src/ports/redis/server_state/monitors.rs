//! The clients in `MONITOR` mode, and their unsent lines.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::time::Instant;

use super::Client;
use super::slow_log::shortened;
use crate::base::lock_order::Mutex;
use crate::ports::redis::protocol::Args;
use crate::protocols::pubsub::BacklogLimits;

/// The size above which a request is shortened, so that a single request cannot push a monitor over the
/// backlog limit.
const WHOLE_BYTES_LIMIT: usize = 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Monitors {
    has_any: AtomicBool,
    /// The feeds by client identifier.
    feeds: Mutex<BTreeMap<u64, Feed>>,
}

#[derive(Debug)]
struct Feed {
    monitor: Arc<Client>,
    unsent: String,
    above_soft_since: Option<Instant>,
}

impl Monitors {
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Relaxed)
    }

    pub(crate) fn add(&self, client: &Arc<Client>) {
        let mut feeds = self.feeds.lock();
        feeds.entry(client.id).or_insert_with(|| Feed {
            monitor: Arc::clone(client),
            unsent: String::new(),
            above_soft_since: None,
        });
        self.has_any.store(true, Relaxed);
    }

    pub(crate) fn remove(&self, id: u64) {
        let mut feeds = self.feeds.lock();
        feeds.remove(&id);
        self.has_any.store(!feeds.is_empty(), Relaxed);
    }

    /// Queues a line for the request to every monitor. One that exceeds `limits` is disconnected, so that no
    /// client has to wait for it.
    #[cold]
    pub(crate) fn show(
        &self,
        args: Args<'_>,
        from: &Client,
        database: u8,
        at_ms: u64,
        limits: BacklogLimits,
    ) {
        let mut line = format!("+{}.{:03}000 [{database} {}]", at_ms / 1000, at_ms % 1000, from.peer);
        if args.bytes() <= WHOLE_BYTES_LIMIT {
            args.from(0).for_each(|arg| append_quoted(&mut line, arg));
        } else {
            shortened(args).iter().for_each(|arg| append_quoted(&mut line, arg));
        }
        line += "\r\n";
        for Feed { monitor, unsent, above_soft_since } in self.feeds.lock().values_mut() {
            if limits.are_exceeded(unsent.len(), above_soft_since, Instant::now) {
                monitor.kill();
            } else {
                *unsent += &line;
                monitor.inbox.arrive();
            }
        }
    }

    pub(crate) fn take(&self, id: u64) -> String {
        self.feeds.lock().get_mut(&id).map_or_default(|feed| std::mem::take(&mut feed.unsent))
    }
}

/// Appends an argument with the escapes that parsers of monitor lines expect.
fn append_quoted(line: &mut String, arg: &[u8]) {
    line.push_str(" \"");
    for byte in arg {
        match byte {
            b'\'' => line.push('\''),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            _ => line.extend(byte.escape_ascii().map(char::from)),
        }
    }
    line.push('"');
}
