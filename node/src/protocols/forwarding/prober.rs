//! Tells a peer that is busy with commands from one that has failed. Forwarding and routing share the probes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::Peer;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::base::lock_order::Mutex;
use crate::base::timeouts::{LAG_LIMIT, SILENCE_LIMIT};
use crate::protocols::peers::{PeerError, Peers, Probe, Rpc};

/// The time without a reply after which a peer is probed before it is sent writes.
pub(crate) const QUIET_LIMIT: Duration = LAG_LIMIT.saturating_mul(2);
const _: () = assert!(QUIET_LIMIT.as_millis() < SILENCE_LIMIT.as_millis());
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) fn lag_limit(peer: &Peer) -> Duration {
    LAG_LIMIT + 3 * peer.rtt()
}

/// The probes of one connection. At most one is in flight.
pub(crate) struct Prober {
    pub(crate) peer: Peer,
    peers: Arc<Peers>,
    times: Mutex<Times>,
    probe_ended: Notify,
}

#[derive(Default)]
struct Times {
    answered_at: Option<Instant>,
    /// When the unanswered probe began.
    probed_at: Option<Instant>,
}

impl fmt::Debug for Prober {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Prober").field(self.peer.node()).finish()
    }
}

impl Prober {
    pub(super) fn new(peers: &Arc<Peers>, peer: &Peer) -> Self {
        Self { peer: peer.clone(), peers: peers.clone(), times: Mutex::default(), probe_ended: Notify::new() }
    }

    pub(crate) fn handle_reply(&self) {
        self.times.lock().answered_at = Some(Instant::now());
    }

    /// Returns for how long a probe has been unanswered.
    pub(super) fn silence(&self, now: Instant) -> Option<Duration> {
        self.times.lock().probed_at.map(|at| now - at)
    }

    /// Probes the peer unless it has replied within `quiet`, and waits for any probe in flight. Returns `false` if that
    /// stays unanswered for `limit`. A command that was never sent can still run elsewhere, so senders call this first.
    pub(crate) async fn responds(self: &Arc<Self>, quiet: Duration, limit: Duration) -> bool {
        let ended = self.probe_ended.notified();
        match self.probe_if_quiet(quiet) {
            Some(probed_at) => timeout_at(probed_at + limit, ended).await.is_ok() && self.peer.is_open(),
            None => self.peer.is_open(),
        }
    }

    /// Probes the peer whenever it has been `quiet`. Returns once a probe has been unanswered for `limit`.
    pub(crate) async fn await_silence(self: &Arc<Self>, quiet: Duration, limit: Duration) {
        sleep(quiet).await;
        while self.responds(quiet, limit).await {
            let answered_at = self.times.lock().answered_at;
            sleep_until(answered_at.unwrap_or_else(Instant::now) + quiet).await;
        }
    }

    /// Awaits a transfer, but gives it up once the peer is silent.
    pub(super) async fn unless_silent<R>(
        self: &Arc<Self>,
        transfer: impl Future<Output = Result<R, PeerError>>,
    ) -> Result<R, PeerError> {
        tokio::select! {
            biased;
            result = transfer => result,
            () = self.await_silence(QUIET_LIMIT, SILENCE_LIMIT) => Err(PeerError::Timeout),
        }
    }

    /// Returns when the probe in flight began.
    fn probe_if_quiet(self: &Arc<Self>, quiet: Duration) -> Option<Instant> {
        let now = Instant::now();
        let mut times = self.times.lock();
        if times.probed_at.is_none() && times.answered_at.is_none_or(|at| now >= at + quiet) {
            times.probed_at = Some(now);
            self.peers.spawn(self.clone().probe());
        }
        times.probed_at
    }

    async fn probe(self: Arc<Self>) {
        while Probe.send(&self.peer, SILENCE_LIMIT).await.is_err() && self.peer.is_open() {
            sleep(RETRY_PAUSE).await;
        }
        *self.times.lock() = Times { answered_at: Some(Instant::now()), probed_at: None };
        self.probe_ended.notify_waiters();
    }
}
