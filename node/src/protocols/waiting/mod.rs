//! Blocked callers. Each waits at its own node, has a place in the [queues](crate::replica::waiters) of its keys'
//! primaries, and is called when it has a turn.

mod roster;
mod waiter;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{Peer, PeerInfo, RequestRefused};
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use self::roster::WaiterReport;
use self::roster::{Host, Roster};
pub(crate) use self::waiter::Waiter;
use super::routing::{Primary, RoutingService};
use crate::base::lock_order::{Mutex, rank};
use crate::base::timeouts::LAG_LIMIT;
use crate::cluster::slot::slot_of;
use crate::protocols::peers::{Peers, Rpc, Serve, VERSION_6};
use crate::replica::waiters::{HOLD_STEP, Queues, Ticket, hold_step};

/// The interval at which waiters follow a new primary, and late turns end.
const TICK: Duration = Duration::from_millis(250);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a waiter stays queued without a renewal.
const LIFETIME: Duration = Duration::from_secs(5);
/// How long a report may take, and how long a turn reserves keys, besides [`ROUND_TRIPS`].
const PATIENCE: Duration = LAG_LIMIT.saturating_mul(2);
/// A call may follow another report, and an attempt may follow a barrier and a probe.
const ROUND_TRIPS: u32 = 4;
/// How long a stopping node keeps serving after it has handed out its last element.
const STOP_GRACE: Duration = Duration::from_secs(1);
/// How long the other nodes hand out no element when one stops: its grace, and time for clients to notice the stop.
const STOP_PAUSE: Duration = Duration::from_secs(2);

impl Rpc for WaiterReport {
    const KIND: u8 = 105;
    const SINCE: u16 = VERSION_6;
    type Reply = BTreeSet<u64>;
}

pub(crate) struct WaitingService {
    peers: Arc<Peers>,
    routing: Arc<RoutingService>,
    state: Mutex<State, rank::Roster>,
}

#[derive(Default)]
struct State {
    roster: Roster,
    is_running: bool,
    /// When the latest waiter left, possibly with an element.
    left_at: Option<Instant>,
    is_closed: bool,
    paused_until: Option<Instant>,
}

impl State {
    fn is_in_use(&self) -> bool {
        !self.roster.members.is_empty() || self.left_at.is_some_and(|at| at.elapsed() < STOP_GRACE)
    }
}

impl WaitingService {
    pub(super) fn new(peers: &Arc<Peers>, routing: Arc<RoutingService>) -> Self {
        Self { peers: peers.clone(), routing, state: Mutex::default() }
    }

    /// Ends all further attempts, because the node is about to stop. Then gives workers time to record the jobs
    /// that they have just taken: Celery does that in a second request, and loses the job if it fails.
    /// `pause_peers` returns whether other nodes have workers.
    pub(crate) async fn close(self: &Arc<Self>, pause_peers: impl Future<Output = bool>) {
        self.state.lock().is_closed = true;
        let is_in_use = self.pause(Instant::now());
        self.place_all(false);
        if pause_peers.await || is_in_use {
            sleep(STOP_GRACE).await;
        }
    }

    /// Delays attempts while a node stops. A worker that loses one of its connections abandons the others, and with
    /// them a job that is on its way. Returns whether this node has workers.
    pub(crate) fn pause(self: &Arc<Self>, now: Instant) -> bool {
        let is_in_use = {
            let mut state = self.state.lock();
            state.paused_until = Some(now + STOP_PAUSE);
            self.peers.replica.waiters.update(|queues| queues.set_paused(true));
            state.is_in_use()
        };
        self.start();
        is_in_use
    }

    /// Waits until the turns that are open now have ended, but not for a waiter that is late.
    pub(crate) async fn await_turns(&self) {
        let deadline = Instant::now() + PATIENCE / 2 + self.round_trips();
        let mut horizon = None;
        while let Err(held) = self.peers.replica.waiters.follow_turns(&mut horizon)
            && Instant::now() < deadline
        {
            held.wait(HOLD_STEP).await;
        }
    }

    /// Returns whether a waiter that joins now is called within `timeout`, if there is an element.
    pub(crate) fn calls_within(&self, timeout: Duration) -> bool {
        timeout >= HOLD_STEP + self.round_trips()
    }

    /// Returns the additional pause before a command returns to a primary that has held it. It is zero unless many
    /// waiters of this node are having their turns on one of its `keys`.
    pub(crate) fn backoff<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Duration {
        let state = self.state.lock();
        let calls = keys.filter_map(|key| state.roster.recent_calls.get(key).copied()).max();
        hold_step(calls.unwrap_or(0)).saturating_sub(HOLD_STEP)
    }

    fn round_trips(&self) -> Duration {
        ROUND_TRIPS * self.peers.connected().iter().map(Peer::rtt).max().unwrap_or_default()
    }

    /// Returns whether the primary of a key can call its waiters, or the next one is likely to.
    pub(crate) fn can_queue_for(&self, key: &[u8]) -> bool {
        match self.host_of(key) {
            Host::Node(_) => true,
            Host::Unsupported => false,
            Host::Undecided => !self.routing.is_cut_off(),
        }
    }

    fn host_of(&self, key: &[u8]) -> Host {
        let here = Host::Node(self.peers.me.incarnation);
        let slot = slot_of(key);
        match self.peers.replica.needs_primary().then(|| self.routing.primary(slot)) {
            None | Some(Primary::Here(_)) => here,
            Some(Primary::Other(peer)) if !self.routing.needs_relay(slot) => {
                Host::Node(peer.info().incarnation)
            }
            Some(Primary::Other(_)) => Host::Unsupported,
            Some(Primary::Undecided) => Host::Undecided,
        }
    }

    /// Like [`Roster::place`]. The waiters of a stopping node leave their queues.
    fn place(&self, state: &mut State, number: u64, renews: bool) {
        let is_closed = state.is_closed;
        state.roster.place(
            number,
            |key| if is_closed { Host::Unsupported } else { self.host_of(key) },
            renews,
        );
    }

    fn place_all(self: &Arc<Self>, renews: bool) {
        let mut state = self.state.lock();
        let joined = state.roster.members.iter().filter(|(_, member)| member.has_joined());
        for number in Vec::from_iter(joined.map(|(number, _)| *number)) {
            self.place(&mut state, number, renews);
        }
        drop(state);
        self.send_reports();
    }

    /// Starts the task that delivers calls and ends late turns, unless it runs.
    fn start(self: &Arc<Self>) {
        if !std::mem::replace(&mut self.state.lock().is_running, true) {
            self.peers.spawn(self.clone().run());
        }
    }

    async fn run(self: Arc<Self>) {
        let waiters = &self.peers.replica.waiters;
        let mut next_tick = Instant::now() + TICK;
        let mut next_renewal = Instant::now() + RENEWAL_INTERVAL;
        loop {
            let now = Instant::now();
            if now >= next_tick {
                let limit = PATIENCE + self.round_trips();
                let renews = now >= next_renewal;
                self.place_all(renews);
                self.state.lock().roster.fade_calls();
                waiters.update(|queues| queues.expire_turns(now, limit));
                if renews {
                    waiters.update(|queues| queues.expire_waiters(now, LIFETIME));
                    next_renewal = now + RENEWAL_INTERVAL;
                }
                next_tick = now + TICK;
            }
            let Some(wake_at) = self.collect_calls(now, next_tick) else { return };
            self.send_reports();
            let _ = timeout_at(wake_at, waiters.called.notified()).await;
        }
    }

    /// Ends a pause that is over, and adds the new turns to the reports. Returns when the task must wake next, or
    /// `None` if it is no longer needed.
    fn collect_calls(&self, now: Instant, next_tick: Instant) -> Option<Instant> {
        let waiters = &self.peers.replica.waiters;
        let mut state = self.state.lock();
        if state.paused_until.take_if(|until| *until <= now).is_some() {
            waiters.update(|queues| queues.set_paused(false));
        }
        for Ticket { node, number } in waiters.update(Queues::poll_calls) {
            state.roster.announce_turn(node, number);
        }
        // The task outlasts the pauses between the requests of a worker.
        state.is_running = state.is_in_use()
            || !state.roster.recent_calls.is_empty()
            || state.paused_until.is_some()
            || !waiters.is_empty();
        state.is_running.then(|| state.paused_until.map_or(next_tick, |until| until.min(next_tick)))
    }

    fn send_reports(self: &Arc<Self>) {
        loop {
            let Some((node, report)) = self.state.lock().roster.poll_report() else { return };
            if node == self.peers.me.incarnation {
                let refused = self.handle_report(node, &report);
                self.state.lock().roster.handle_reply(node, &report, &refused);
            } else {
                self.peers.spawn(self.clone().send_report(node, report));
            }
        }
    }

    async fn send_report(self: Arc<Self>, node: u64, report: WaiterReport) {
        let refused = match self.peers.by_incarnation(node) {
            Some(peer) => report.send(&peer, PATIENCE + ROUND_TRIPS * peer.rtt()).await.ok(),
            None => None,
        };
        if refused.is_none() && !report.called.is_empty() {
            // Each further waiter of that node would reserve its keys in vain.
            self.peers.replica.waiters.update(|queues| queues.forget_node(node));
        }
        self.state.lock().roster.handle_reply(node, &report, &refused.unwrap_or_default());
        self.send_reports();
    }

    /// Applies a report of `node`, which may be this one. Returns the waiters that are not queued.
    fn handle_report(self: &Arc<Self>, node: u64, report: &WaiterReport) -> BTreeSet<u64> {
        let replica = &self.peers.replica;
        let me = self.peers.me.incarnation;
        let now = Instant::now();
        let ticket = |number: &u64| Ticket { node, number: *number };
        let mut refused = BTreeSet::new();
        for number in &report.left {
            replica.waiters.update(|queues| queues.leave(ticket(number)));
        }
        for number in &report.passing {
            replica.waiters.update(|queues| queues.pass_turn(ticket(number)));
        }
        for (number, wait) in &report.joining {
            // The sender may know before this node does that it is the next primary.
            if wait
                .sources
                .iter()
                .all(|(key, _)| [Host::Node(me), Host::Undecided].contains(&self.host_of(key)))
            {
                let is_remote = node != me;
                replica.waiters.update(|queues| {
                    queues.join(ticket(number), is_remote, wait, now, |key, group| {
                        replica.key_state(key, group)
                    });
                });
                self.start();
            } else {
                refused.insert(*number);
            }
        }
        let is_unknown = |number: &&u64| !replica.waiters.update(|queues| queues.renew(ticket(number), now));
        refused.extend(report.renewed.iter().filter(is_unknown));
        let mut state = self.state.lock();
        report.called.iter().for_each(|number| state.roster.handle_call(node, *number));
        refused
    }
}

impl Serve<WaiterReport> for WaitingService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        report: WaiterReport,
    ) -> Result<BTreeSet<u64>, RequestRefused> {
        let refused = self.handle_report(from.incarnation, &report);
        self.send_reports();
        Ok(refused)
    }
}
