//! One fault from beginning to end: clients work at all nodes, a script injects the fault, and the cluster recovers.

use futures_util::stream::{self, StreamExt};
use tokio::sync::{Notify, mpsc};

use super::history::{Caller, Op, OpCall};
use super::rules::{Events, Review};
use super::*;

const CLIENTS_PER_NODE: usize = 2;
/// The elements that the queue starts with, so that pops and moves change it.
const FIRST_ELEMENTS: usize = 60;
/// How long clients send commands in quick succession. They are sparse otherwise, to save real time.
const HURRY: Duration = Duration::from_millis(400);
const POLL: Duration = Duration::from_millis(50);

/// A node, and a pipeline for it.
type Request = (usize, Vec<Op>);

/// The moment in the life of a routed write at which its primary is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    /// The command waits in a socket.
    Sent,
    /// It has been executed, and no member has it.
    Executed,
    /// All members have it, and the client has no reply.
    Replicated,
}

pub(super) struct Episode<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) stage: &'a Stage,
    name: &'a str,
    caller: Caller,
    events: Cell<Events>,
    rng: RefCell<SmallRng>,
    /// The requests that get a connection of their own. `None` ends the episode.
    extra: RefCell<Option<mpsc::UnboundedSender<Request>>>,
    hurried: Notify,
    hurries_until: Cell<Instant>,
    rests: Cell<bool>,
}

impl Stage {
    /// Runs `script` while clients work, heals what it has broken, and checks the history.
    pub(super) async fn episode(
        &self,
        name: &str,
        script: impl AsyncFnOnce(&Episode<'_>),
    ) -> Result<(), Failed> {
        let (cluster, (extra, mut requested)) = (&self.cluster, mpsc::unbounded_channel());
        cluster.world().trace().note(format_args!("episode {name}"));
        let episode = Episode {
            cluster,
            stage: self,
            name,
            caller: Caller::new(name),
            events: Cell::default(),
            rng: RefCell::new(cluster.world().rng(name)),
            extra: RefCell::new(Some(extra)),
            hurried: Notify::new(),
            hurries_until: Cell::new(Instant::now()),
            rests: Cell::new(false),
        };
        let (episode, caller) = (&episode, &episode.caller);
        // Nodes choose a primary only once a command is routed.
        call_once(cluster, PRIMARY, "all", &["INCR", &caller.key("probe")]).await?;
        await_one_primary(cluster).await;
        let clients = join_all((0..cluster.len() * CLIENTS_PER_NODE).map(|client| episode.work(client)));
        let extra = stream::poll_fn(|context| requested.poll_recv(context)).for_each_concurrent(
            None,
            |(node, ops): Request| async move {
                if let Some(mut client) = episode.connect(node).await {
                    caller.perform(&mut client, node, &ops).await;
                }
            },
        );
        let direct = async {
            episode.warm_up().await;
            script(episode).await;
            episode.recover().await;
            episode.extra.take();
        };
        join3(direct, extra, clients).await;
        cluster.converge(CONVERGENCE_BOUND).await;
        let calls = std::mem::take(&mut *caller.history.calls());
        Review { cluster, name, events: episode.events.get(), caller, calls }.check().await
    }
}

impl Episode<'_> {
    async fn connect(&self, node: usize) -> Option<Client> {
        let mut client = Client::open(self.cluster, node, Consistency::One)?;
        client.send(&[&["RUMOUR.ROUTE", "all"]]).await.iter().all(Result::is_ok).then_some(client)
    }

    async fn work(&self, client: usize) {
        let (node, mut connection) = (client % self.cluster.len(), None);
        let mut rng = self.cluster.world().rng(&format!("client {client} in {}", self.name));
        while self.extra.borrow().is_some() {
            if connection.is_none() {
                connection = self.connect(node).await;
            }
            if let Some(client) = connection.as_mut().filter(|_| !self.rests.get())
                && !self.caller.perform(client, node, &self.caller.draw(&mut rng)).await
            {
                connection = None;
            }
            let pause_ms = if Instant::now() < self.hurries_until.get() { 1..30 } else { 200..1_500 };
            let _ = timeout(rng.millis(pause_ms), self.hurried.notified()).await;
        }
    }

    async fn warm_up(&self) {
        self.send(PRIMARY, vec![Op::Push; FIRST_ELEMENTS]);
        self.hurry();
        sleep(HURRY).await;
        self.hurry();
        self.sleep_ms(50..=200).await;
        let calls = self.caller.history.calls();
        let failed = calls.iter().find(|call| call.outcome.is_err());
        self.require(failed.is_none(), "commands succeed in a healthy cluster", || format!("{failed:?}"));
    }

    async fn recover(&self) {
        let (cluster, running) = (self.cluster, self.cluster.running());
        self.rests.set(false);
        self.stage.mend_links();
        running.iter().for_each(|node| cluster.resume(*node));
        self.hurry();
        let members = Vec::from_iter((0..cluster.len()).filter(|node| cluster.has_started(*node)));
        start_each(cluster, &cluster.departed()).await;
        self.require_service(
            &Vec::from_iter(running.into_iter().filter(|node| cluster.is_serving(*node))),
            REPLY_BOUND,
        )
        .await;
        all_settled(cluster, &members).await;
        await_one_primary(cluster).await;
        members.iter().for_each(|node| self.burst(*node));
        pass(cluster, SECOND).await;
    }

    fn require(&self, holds: bool, rule: &str, detail: impl FnOnce() -> String) {
        ensure!(self.cluster, holds, rule, "{}: {}", self.name, detail());
    }

    pub(super) fn draw(&self, range: RangeInclusive<u64>) -> u64 {
        self.rng.borrow_mut().random_range(range)
    }

    pub(super) async fn sleep_ms(&self, range: RangeInclusive<u64>) {
        sleep(Duration::from_millis(self.draw(range))).await;
    }

    /// Makes the clients busy for a moment.
    pub(super) fn hurry(&self) {
        self.hurries_until.set(Instant::now() + HURRY);
        self.hurried.notify_waiters();
    }

    /// Stops the clients until the cluster recovers.
    pub(super) fn rest(&self) {
        self.rests.set(true);
    }

    /// Sends a pipeline through a new connection, as soon as the script waits.
    pub(super) fn send(&self, node: usize, ops: Vec<Op>) {
        if let Some(extra) = &*self.extra.borrow() {
            // The receiver lives until the episode ends.
            let _ = extra.send((node, ops));
        }
    }

    /// Sends an operation of each kind to a node.
    pub(super) fn burst(&self, node: usize) {
        self.caller.every_op().into_iter().for_each(|op| self.send(node, vec![op]));
    }

    /// Sends a burst to `receiver`, and pauses the primary at that moment of the burst.
    pub(super) async fn pause_primary(&self, moment: Moment, receiver: usize) {
        let (cluster, key) = (self.cluster, self.caller.key("total"));
        let nodes = if moment == Moment::Replicated { cluster.running() } else { vec![PRIMARY] };
        let engines = Vec::from_iter(nodes.into_iter().filter_map(|node| cluster.engine(node)));
        let total_at = move |engine: &Engine| {
            engine.get(key.as_bytes()).and_then(|total| String::from_utf8_lossy(&total).parse::<u64>().ok())
        };
        let before = engines.first().and_then(&total_at);
        // Some tasks may handle the acknowledgement first.
        let mut turns = if moment == Moment::Replicated { self.draw(0..=6) } else { 0 };
        let has_come = move || {
            let is_due = moment == Moment::Sent || engines.iter().all(|engine| total_at(engine) > before);
            let has_come = is_due && turns == 0;
            turns = turns.saturating_sub(is_due.into());
            has_come
        };
        cluster.pause_when(PRIMARY, has_come);
        self.burst(receiver);
        self.await_within(SECOND, "a healthy primary executes commands", || cluster.is_paused(PRIMARY)).await;
    }

    /// Checks a condition every millisecond until it holds.
    pub(super) async fn await_within(&self, bound: Duration, rule: &str, holds: impl Fn() -> bool) {
        let is_in_time = poll_until(bound, Duration::from_millis(1), holds).await;
        self.require(is_in_time, rule, || format!("not within {bound:?}"));
    }

    /// Crashes the primary. The other nodes must be running, and able to reach the successor.
    pub(super) fn crash_primary(&self) {
        self.cluster.crash(PRIMARY);
        self.events.set(Events { died: Some(Instant::now()), ..self.events.get() });
    }

    /// Allows for a primary that is replaced while it runs. That excuses nothing if a majority is required.
    pub(super) fn allow_deposition(&self) {
        self.events.set(Events { deposed: !self.stage.needs_majority, ..self.events.get() });
    }

    /// Allows for a partition.
    pub(super) fn allow_split(&self) {
        self.allow_deposition();
        self.events.set(Events { split: !self.stage.needs_majority, ..self.events.get() });
    }

    /// Allows for a primary that dies while all members lag.
    pub(super) fn allow_lag(&self) {
        self.events.set(Events { lagged: !self.stage.needs_majority, ..self.events.get() });
    }

    /// Returns the running nodes, other than paused ones, whose status names `primary`.
    pub(super) fn followers_of(&self, primary: usize) -> Vec<usize> {
        let named = |node: usize| self.cluster.engine(node)?.status().routing?.primary;
        let follows = |node: &usize| named(*node).is_some_and(|it| it.as_str() == node_name(primary));
        self.cluster.responsive().into_iter().filter(follows).collect()
    }

    /// Checks for some time that at most one node takes itself for the primary.
    pub(super) async fn require_one_primary(&self, time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            let leads = |node: &usize| self.followers_of(*node).contains(node);
            let primaries = Vec::from_iter(self.cluster.running().into_iter().filter(leads));
            if primaries.len() > 1 {
                return self
                    .require(false, "one broken link leaves one primary", || format!("{primaries:?}"));
            }
            sleep(4 * POLL).await;
        }
    }

    /// Waits until each of these nodes has answered a new write. Taking longer than `bound` is a violation.
    pub(super) async fn require_service(&self, nodes: &[usize], bound: Duration) {
        let key = self.caller.key("probe");
        let probe = async |node: usize| {
            let mut failure = None;
            let served = async {
                while let Err(error) = call_once(self.cluster, node, "all", &["INCR", &key]).await {
                    failure = Some(error);
                    sleep(POLL).await;
                }
            };
            let is_served = timeout(bound, served).await.is_ok();
            self.require(is_served, "service resumes", || {
                format!("none at {} for {bound:?}, last failure {failure:?}", node_name(node))
            });
        };
        join_all(nodes.iter().map(|node| probe(*node))).await;
    }

    /// Checks the nodes that a partition has just left without a majority. By default they must continue. Otherwise they
    /// must answer no write from now on, and nothing once they have had time to notice.
    pub(super) async fn require_minority(&self, nodes: &[usize], bound: Duration) {
        let began = Instant::now();
        nodes.iter().for_each(|node| self.burst(*node));
        if !self.stage.needs_majority {
            return self.require_service(nodes, bound).await;
        }
        for _ in 0..3 {
            sleep(NOTICE_BOUND).await;
            nodes.iter().for_each(|node| self.burst(*node));
        }
        sleep(SECOND).await;
        let calls = self.caller.history.calls();
        let is_forbidden = |call: &&OpCall| {
            call.sent >= began && call.has_written()
                || call.sent >= began + NOTICE_BOUND && call.outcome.is_ok()
        };
        let answered = calls.iter().filter(|call| nodes.contains(&call.node)).find(is_forbidden);
        self.require(answered.is_none(), "a minority answers no routed command", || format!("{answered:?}"));
    }
}
