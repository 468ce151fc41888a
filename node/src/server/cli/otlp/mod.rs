//! Exports spans to an OpenTelemetry collector, as OTLP/HTTP with JSON.
//!
//! A dedicated thread sends one batch at a time, so no client ever waits for the collector.

mod collector;
mod request;
mod retry;
mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rumour::traces::{Span, SpanSink};
use tokio::sync::oneshot;

use self::collector::{Collector, Outcome};
use self::request::Ended;
use self::retry::Backoff;
use self::settings::Settings;
use super::Failure;
use super::args::RunArgs;

/// Spans that do not fit into the queue are lost.
const QUEUE_LIMIT: usize = 8_192;
const BATCH_LIMIT: usize = 1_024;
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// How long one batch is retried.
const RETRY_LIMIT: Duration = Duration::from_secs(60);
/// How long a stopping node waits for the collector.
const FLUSH_LIMIT: Duration = Duration::from_secs(3);
/// The minimum interval between two warnings with the same message.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

static LOST: AtomicU64 = AtomicU64::new(0);
/// The channels for asking the exporter thread to stop and for awaiting its exit.
static STOP: Mutex<Option<(SyncSender<()>, oneshot::Receiver<()>)>> = Mutex::new(None);

/// The number of spans that were dropped, or rejected by the collector.
pub(super) fn lost() -> u64 {
    LOST.load(Relaxed)
}

/// Starts the exporter if the settings or the environment enable traces. Returns the exporter and the
/// fraction of commands to trace.
pub(super) fn start(args: &RunArgs, node: &str) -> Result<Option<(Arc<Exporter>, f64)>, Failure> {
    let Some(Settings { collector, resource, share }) = Settings::read(args, node)? else { return Ok(None) };
    let (sender, queue) = sync_channel(QUEUE_LIMIT);
    let (stop_sender, stop) = sync_channel(1);
    let (done_sender, done) = oneshot::channel();
    let worker = Worker { collector, resource, queue, stop, is_stopping: false, warned: BTreeMap::new() };
    let work = move || {
        worker.run();
        _ = done_sender.send(());
    };
    std::thread::Builder::new().name("otlp".into()).spawn(work).map_err(Failure::failed)?;
    *STOP.lock() = Some((stop_sender, done));
    Ok(Some((Arc::new(Exporter(sender)), share)))
}

/// Sends the queued spans and stops the exporter, if one runs.
pub(super) async fn flush() {
    let Some((stop, done)) = STOP.lock().take() else { return };
    _ = stop.try_send(());
    if tokio::time::timeout(FLUSH_LIMIT, done).await.is_err() {
        tracing::warn!("the last spans are lost: the collector did not accept them within {FLUSH_LIMIT:?}");
    }
}

#[derive(Debug)]
pub(super) struct Exporter(SyncSender<Ended>);

impl SpanSink for Exporter {
    #[expect(clippy::disallowed_methods, reason = "a span needs microseconds, and decides nothing")]
    fn take(&self, span: Span) {
        if self.0.try_send((span, SystemTime::now())).is_err() {
            LOST.fetch_add(1, Relaxed);
        }
    }
}

struct Worker {
    collector: Collector,
    resource: BTreeMap<String, String>,
    queue: Receiver<Ended>,
    stop: Receiver<()>,
    is_stopping: bool,
    /// When each message was last logged.
    warned: BTreeMap<&'static str, Instant>,
}

#[expect(clippy::disallowed_methods, reason = "a thread of its own, outside the node")]
impl Worker {
    fn run(mut self) {
        loop {
            let is_last = self.is_stopping;
            let batch: Vec<Ended> = self.queue.try_iter().take(BATCH_LIMIT).collect();
            if !batch.is_empty() {
                self.export(&batch);
            }
            if batch.len() < BATCH_LIMIT {
                if is_last {
                    return;
                } else if !self.is_stopping {
                    _ = self.wait(BATCH_DELAY);
                }
            }
        }
    }

    fn export(&mut self, batch: &[Ended]) {
        let body = request::body(&self.resource, batch);
        let spans = batch.len() as u64;
        let began = Instant::now();
        let mut backoff = Backoff::default();
        loop {
            let (reason, retry_after) = match self.collector.send(&body) {
                Outcome::Accepted { rejected: 0, message } if message.is_empty() => return,
                Outcome::Accepted { rejected: 0, message } => {
                    return self.warn("the collector accepted spans with a warning", &message);
                }
                Outcome::Accepted { rejected, message } => {
                    return self.lose(rejected.min(spans), "the collector rejected some spans", &message);
                }
                Outcome::Failed(reason) => {
                    return self.lose(spans, "spans are lost: the export to the collector failed", &reason);
                }
                Outcome::Retryable { reason, retry_after } => (reason, retry_after),
            };
            let not_before = Instant::now() + retry::retry_after(retry_after.as_deref(), SystemTime::now());
            let gives_up = began.elapsed() >= RETRY_LIMIT;
            if gives_up {
                self.lose(spans, "spans are lost: the collector is still unavailable", &reason);
            } else {
                self.warn("the collector is unavailable; retrying", &reason);
            }
            // A stopping node has little time, so it skips its own backoff. The collector's `Retry-After`
            // still applies, also to the next batch.
            if self.wait(backoff.next_delay()) {
                backoff = Backoff::default();
            }
            std::thread::sleep(not_before.saturating_duration_since(Instant::now()));
            if gives_up {
                return;
            }
        }
    }

    /// Sleeps for `time`. Returns `true` early if the node starts to stop.
    fn wait(&mut self, time: Duration) -> bool {
        if self.is_stopping {
            std::thread::sleep(time);
            return false;
        }
        self.is_stopping = self.stop.recv_timeout(time) != Err(RecvTimeoutError::Timeout);
        self.is_stopping
    }

    fn lose(&mut self, spans: u64, message: &'static str, reason: &str) {
        LOST.fetch_add(spans, Relaxed);
        self.warn(message, reason);
    }

    fn warn(&mut self, message: &'static str, reason: &str) {
        if self.warned.get(message).is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned.insert(message, Instant::now());
            tracing::warn!(collector = %self.collector.origin(), reason, "{message}");
        }
    }
}
