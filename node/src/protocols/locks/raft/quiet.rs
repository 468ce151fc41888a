//! Keeps the Raft library out of the log of the process.
//!
//! The library warns about every message to a dead voter, and a service that embeds a node has its own subscriber
//! and filter. The library's work therefore runs under a subscriber that passes on everything but its events.

use std::time::Duration;

use futures_util::future::Either;
use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend};
use rumour_transport::Process;
use tracing::instrument::{WithDispatch, WithSubscriber};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, dispatcher};

/// The subscriber for the work of one Raft node, if it needs one of its own.
#[derive(Clone)]
pub(super) struct Quiet(Option<Dispatch>);

impl Quiet {
    /// Mutes the library, unless the current subscriber ignores it anyway or asks for its details.
    pub(super) fn new() -> Self {
        let is_noisy = tracing::enabled!(target: "openraft", Level::ERROR)
            && !tracing::enabled!(target: "openraft::shown", Level::DEBUG);
        Self(is_noisy.then(|| Dispatch::new(Muted(dispatcher::get_default(Dispatch::clone)))))
    }

    /// Mutes the library while `work` runs, and in the tasks that it starts.
    pub(super) fn run<F: Future>(&self, work: F) -> Either<WithDispatch<F>, F> {
        match &self.0 {
            Some(muted) => Either::Left(work.with_subscriber(muted.clone())),
            None => Either::Right(work),
        }
    }
}

struct Muted(Dispatch);

fn is_library_event(metadata: &Metadata<'_>) -> bool {
    metadata.is_event() && metadata.target().starts_with("openraft")
}

impl Subscriber for Muted {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.0.register_callsite(metadata)
    }

    /// The highest hint of all subscribers applies, which includes that of the inner one.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !is_library_event(metadata) && self.0.enabled(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        // `enabled` is not called for an event that the inner subscriber always wants.
        if !is_library_event(event.metadata()) {
            self.0.event(event);
        }
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.0.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.0.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.0.record_follows_from(span, follows);
    }

    fn enter(&self, span: &Id) {
        self.0.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.0.exit(span);
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.0.clone_span(span)
    }

    fn try_close(&self, span: Id) -> bool {
        self.0.try_close(span)
    }
}

/// The library's runtime for tokio, except that a task stays muted if its parent is.
#[derive(Debug)]
pub(crate) struct QuietRuntime(TokioRuntime);

impl AsyncRuntime for QuietRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let inherited =
            Quiet(dispatcher::get_default(|current| current.is::<Muted>().then(|| current.clone())));
        TokioRuntime::spawn(Process::current().adopt(Box::pin(inherited.run(future))))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        at: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(at, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
