//! Checks that routed increments take effect once if they are answered, and at most once otherwise.

use super::*;

/// Increments the total and the attempt's own field, and returns the total.
const SCRIPT: &str = "redis.call('HINCRBY', KEYS[2], ARGV[1], 1) return redis.call('INCR', KEYS[1])";
/// Enough clients that some always have a command in flight, and some send one during a claim.
const CLIENTS_PER_NODE: usize = 5;

/// How a client sends its two increments.
#[derive(Clone, Copy)]
pub(super) enum Via {
    Commands,
    Script,
}

/// A total, and a hash in which each attempt increments a field of its own.
pub(super) struct Counters<'a> {
    cluster: &'a Cluster,
    fault: Disruption,
    via: Via,
    total: String,
    runs: String,
    /// The reply to each attempt is the total.
    attempts: History<(), i64>,
}

impl<'a> Counters<'a> {
    pub(super) fn new(cluster: &'a Cluster, fault: Disruption, via: Via) -> Self {
        let [total, runs] = ["total", "runs"].map(|name| key_named(format_args!("{name}-{fault:?}")));
        Self { cluster, fault, via, total, runs, attempts: History::default() }
    }

    pub(super) async fn step(&self, client: &mut Client) -> Result<(), Failed> {
        let field = self.attempts.len().to_string();
        let increment = async {
            let total = match self.via {
                Via::Commands => {
                    client.call(&["HINCRBY", &self.runs, &field, "1"]).await?;
                    client.call(&["INCR", &self.total]).await?
                }
                Via::Script => client.call(&["EVAL", SCRIPT, "2", &self.total, &self.runs, &field]).await?,
            };
            total.number()
        };
        self.attempts.record((), increment).await.map(drop)
    }

    /// Checks the replies and the final state, once the cluster has recovered.
    pub(super) async fn check(&self) -> Result<(), Failed> {
        let Self { cluster, fault, .. } = *self;
        let attempts = Vec::from_iter(self.attempts.calls().iter().map(|call| call.outcome.clone().ok()));
        let mut answered = Vec::from_iter(attempts.iter().flatten().copied());
        answered.sort_unstable();
        let repeated = answered.windows(2).find(|pair| pair[0] == pair[1]);
        let rule = "increments return distinct totals";
        ensure!(cluster, fault.splits() || repeated.is_none(), rule, "{fault:?}: {repeated:?}");
        let allowed = answered.len() as i64..=attempts.len() as i64;
        let shown = read_everywhere(cluster, "local", &["GET", &self.total]).await?;
        let rule = "a counter lies between its answered and its attempted increments";
        require(cluster, shown.iter().all(|value| allowed.contains(value)), rule, || {
            format!("{fault:?}: {shown:?}, allowed {allowed:?}")
        });
        let pairs = call_once(cluster, 0, "all", &["HGETALL", &self.runs]).await?.numbers()?;
        let runs = BTreeMap::from_iter(pairs.as_chunks().0.iter().map(|&[attempt, runs]| (attempt, runs)));
        for (attempt, reply) in (0..).zip(&attempts) {
            let runs = runs.get(&attempt).copied().unwrap_or(0);
            let rule = if runs > 1 { "no command runs twice" } else { "an answered write is not lost" };
            require(cluster, (i64::from(reply.is_some())..=1).contains(&runs), rule, || {
                format!("{fault:?}: attempt {attempt} with the reply {reply:?} ran {runs} times")
            });
        }
        Ok(())
    }
}

/// Stops a node while the primary's replies to its clients are on their way. None of them may be lost.
pub(super) async fn check_stopping_receiver(cluster: &Cluster) -> Result<(), Failed> {
    let key = key_named("stopping");
    let link @ (primary, receiver) = links_from_primary(cluster, &key)?[0];
    let (mut client, mut answered) = (Client::connect(cluster, receiver, "all").await?, 0);
    let increment = async {
        loop {
            match client.call(&["INCR", &key]).await {
                Ok(_) => answered += 1,
                Err(failure) => break failure,
            }
        }
    };
    let stop = async {
        sleep(SECOND.mul_f64(cluster.world().rng("stopping receiver").random_range(0.5..1.0))).await;
        // Whether the node's last writes were acknowledged does not matter here.
        let _ = cluster.stop(receiver).await;
    };
    let (failure, ()) = with_links(cluster, &[link], SLOW, join(increment, stop)).await;
    let total = call_once(cluster, primary, "all", &["GET", &key]).await?.number()?;
    let is_complete = total == answered && matches!(failure, Failed::Unavailable(_));
    let rule = "a stopping node answers the commands that it has forwarded";
    ensure!(cluster, is_complete, rule, "{answered} of {total} were answered, and then: {failure}");
    start(cluster, receiver).await;
    Ok(())
}

/// Restarts the primary while all nodes increment a key. The substitute's writes reach it late, so it repeats a
/// total if it executes a command before they have arrived.
pub(super) async fn check_returning_primary(cluster: &Cluster) -> Result<(), Failed> {
    let key = key_named("returning");
    let links = Vec::from_iter(links_from_primary(cluster, &key)?.into_iter().map(|(from, to)| (to, from)));
    let (primary, is_done, totals) = (links[0].1, Cell::new(false), RefCell::new(Vec::new()));
    let increment = async |client: usize| {
        let mut rng = cluster.world().rng(&format!("pauses of client {client}"));
        while !is_done.get() {
            sleep(SECOND.mul_f64(rng.random_range(0.0..0.1))).await;
            match call_once(cluster, client % cluster.len(), "all", &["INCR", &key]).await {
                Ok(total) => totals.borrow_mut().push(total.number()?),
                // The primary refuses its own clients until it has joined.
                Err(Failed::Unavailable(_)) if client % cluster.len() == primary => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    };
    let restart = async {
        start(cluster, primary).await;
        let clients = join_all((0..cluster.len() * CLIENTS_PER_NODE).map(increment));
        let settle = async {
            all_settled(cluster, &Vec::from_iter(0..cluster.len())).await;
            let routing = || cluster.engine(primary)?.status().routing;
            let leads = || routing().is_some_and(|routing| routing.slots > 0);
            let waits = async || (!leads()).then(|| node_name(primary));
            eventually(cluster, "a returning primary takes over", CONVERGENCE_BOUND, waits).await;
            // The members would otherwise lag for as long as the clients write.
            cluster.delay_next(0, FaultPoint::Batch, SECOND);
            await_one_primary(cluster).await;
            is_done.set(true);
        };
        join(clients, settle).await.0
    };
    cluster.stop(primary).await.map_err(|error| Failed::Other(error.to_string()))?;
    // The messages of the election overtake the writes.
    cluster.delay_next(u32::MAX, FaultPoint::Batch, SECOND / 10);
    let outcomes = with_links(cluster, &links, LinkFaults { latency_ms: 40, ..SHUFFLING }, restart).await;
    outcomes.into_iter().collect::<Result<(), Failed>>()?;
    let mut totals = totals.take();
    totals.sort_unstable();
    let wrong = (1..).zip(&totals).find(|(expected, total)| expected != *total);
    let rule = "a returning primary continues where its substitute stopped";
    ensure!(cluster, wrong.is_none(), rule, "expected and answered total: {wrong:?}");
    Ok(())
}
