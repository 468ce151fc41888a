//! Redis clients that time out, close their connection and continue at another node.

use futures_util::future::LocalBoxFuture;
use tokio::sync::mpsc;
use tokio::time::timeout_at;

use super::history::{DeadlineHistory, Key, Outcome, Time};
use super::model::{Kind, Op, numbers_in};
use super::*;

const KEYS_PER_KIND: usize = 4;
/// Clients stop writing a key with this many writes in doubt, because the check tries all their orders.
const DOUBTS_LIMIT: usize = 3;
/// How long a node may work on a command after its client has left. It outlasts every fault.
const ABANDONED_LIMIT: Duration = Duration::from_secs(90);

/// The node's side of a connection that its client has closed. It must be polled, as a real node would go on.
pub(super) type Abandoned = LocalBoxFuture<'static, ()>;

pub(super) struct Clients {
    cluster: Cluster,
    /// The name of the episode, which is part of its keys.
    name: String,
    pub(super) history: RefCell<DeadlineHistory>,
    rng: RefCell<SmallRng>,
    abandoned: mpsc::UnboundedSender<Abandoned>,
    pub(super) is_done: Cell<bool>,
}

impl Clients {
    pub(super) fn new(cluster: &Cluster, name: &str, abandoned: mpsc::UnboundedSender<Abandoned>) -> Self {
        Self {
            cluster: cluster.clone(),
            name: name.replace(' ', "-"),
            history: RefCell::default(),
            rng: RefCell::new(cluster.world().rng(&format!("commands in {name}"))),
            abandoned,
            is_done: Cell::new(false),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.history.borrow_mut().advance(self.cluster.world().trace().elapsed_ms())
    }

    /// Runs one client, which begins at `node`, until the episode is done.
    pub(super) async fn work(&self, mut node: usize) {
        let nodes = self.cluster.len();
        let mut rng = self.cluster.world().rng(&format!("client {node} in {}", self.name));
        let mut connection = self.connect(node);
        while !self.is_done.get() {
            if let Some(open) = connection.take() {
                let (key, op) = self.draw_command(&mut rng);
                let patience = rng.millis(500..6_000);
                connection = self.call(node, open, key, op, patience).await;
            }
            sleep(rng.millis(1..800)).await;
            // Without the random moves, no client would return to a node that has recovered.
            if connection.is_none() || rng.random_ratio(1, 10) {
                node = (node + rng.random_range(1..nodes)) % nodes;
                connection = self.connect(node);
            }
        }
    }

    fn draw_command(&self, rng: &mut SmallRng) -> (Key, Op) {
        let kind = Kind::ALL[rng.random_range(0..Kind::ALL.len())];
        let history = self.history.borrow();
        let has_room = |index: &usize| history.writes_in_doubt(Key { kind, index: *index }) < DOUBTS_LIMIT;
        let writable = (0..KEYS_PER_KIND).find(has_room);
        if let Some(index) = writable.filter(|_| rng.random_ratio(3, 5)) {
            return (Key { kind, index }, kind.draw_write(rng));
        }
        let index = rng.random_range(0..=writable.unwrap_or(KEYS_PER_KIND - 1));
        (Key { kind, index }, kind.read())
    }

    /// Writes the first key of each kind at once, through new connections.
    pub(super) async fn write_each(&self, node: usize, patience: Duration) {
        let calls = Kind::ALL.map(|kind| {
            let op = kind.draw_write(&mut self.rng.borrow_mut());
            self.call_once(node, Key { kind, index: 0 }, op, patience)
        });
        join_all(calls).await;
    }

    /// Reads every key that was used. Returns whether all reads were answered.
    pub(super) async fn read_each(&self, node: usize) -> bool {
        let keys = self.history.borrow().keys();
        let calls = keys.into_iter().map(|key| self.call_once(node, key, key.kind.read(), REPLY_BOUND));
        !join_all(calls).await.contains(&false)
    }

    fn connect(&self, node: usize) -> Option<Client> {
        Client::open(&self.cluster, node, Consistency::One)
    }

    async fn call_once(&self, node: usize, key: Key, op: Op, patience: Duration) -> bool {
        let Some(connection) = self.connect(node) else { return false };
        self.call(node, connection, key, op, patience).await.is_some()
    }

    /// Sends a command, and records it. Returns the connection if the command was answered.
    async fn call(
        &self,
        node: usize,
        client: Client,
        key: Key,
        op: Op,
        patience: Duration,
    ) -> Option<Client> {
        let trace = self.cluster.world().trace();
        let command = op.command(&format!("{SEQUENTIAL_MARK}{}:{key}", self.name));
        let index = self.history.borrow_mut().begin(node, key, op, trace.elapsed_ms());

        let leaves = Instant::now() + patience;
        let mut exchange = Box::pin(exchange(client, command, leaves));
        let result = timeout_at(leaves, &mut exchange).await;
        let (outcome, connection) = match result {
            Ok(Ok((reply, connection))) => (Outcome::Answered(reply), Some(connection)),
            Ok(Err(Failed::Unavailable(_))) => (Outcome::Refused, None),
            Ok(Err(Failed::Closed)) => (Outcome::Closed, None),
            Ok(Err(error)) => {
                let detail = format!("{}: {op:?} of {key} at {}: {error}", self.name, node_name(node));
                self.cluster
                    .violation("a command gets its real reply, a refusal or a closed connection", detail);
                (Outcome::Closed, None)
            }
            Err(_) => {
                // The receiver outlives the clients.
                let _ = self.abandoned.send(Box::pin(async move {
                    let _ = timeout(ABANDONED_LIMIT, exchange).await;
                }));
                (Outcome::TimedOut, None)
            }
        };
        let call = self.history.borrow_mut().end(index, outcome, trace.elapsed_ms()).to_string();
        trace.note(format_args!("call {call}"));
        connection
    }
}

/// Runs the node's side of one command, whose client closes the connection at `leaves`.
async fn exchange(
    mut client: Client,
    command: Vec<String>,
    leaves: Instant,
) -> Result<(Vec<i64>, Client), Failed> {
    let has_left = move || async move {
        // A closed socket shows at the first poll, which a timer does not guarantee.
        if Instant::now() < leaves {
            sleep_until(leaves).await;
        }
    };
    let reply = client.call_until(&command, has_left).await?.ok_or(Failed::Closed)?;
    Ok((numbers_in(reply)?, client))
}
