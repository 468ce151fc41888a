//! The clients of a deployment, and the values that their answered commands require.

use std::collections::VecDeque;

use super::plan::Variant;
use super::*;

/// The first total of a hot key. A key that was reset does not reach it again.
const START: i64 = 1_000_000;
/// This many uses give a key LFU's highest count.
const WARMING_USES: usize = 7;
const JOBS: i64 = 12;
const FILLERS_PER_PIPELINE: usize = 6;

/// A connection, which stays in use after its node was told to stop.
pub(super) struct Endpoint {
    connection: Client,
    node: usize,
    incarnation: String,
    level: Consistency,
}

/// One set of keys. After a permitted loss, the run continues with a new set.
pub(super) struct Data<'a> {
    run: &'a Run,
    prefix: u64,
    strings: RefCell<BTreeMap<String, Expected>>,
    /// The strings that were written once. None changes more than once again, which could hide a loss.
    unchanged: RefCell<VecDeque<String>>,
    /// The answered and the attempted total of each hot key.
    totals: RefCell<Vec<RangeInclusive<i64>>>,
}

struct Expected {
    values: Vec<Option<Bytes>>,
    history: String,
}

impl<'a> Data<'a> {
    pub(super) async fn preload(run: &'a Run) -> Option<Self> {
        let totals = RefCell::new(vec![START..=START; run.setup.hot_keys]);
        let data = Self {
            run,
            prefix: run.now_ms(),
            strings: RefCell::default(),
            unchanged: RefCell::default(),
            totals,
        };
        let client = &mut data.connect(Consistency::Quorum)?;
        for number in 0..run.setup.hot_keys {
            data.call(client, &data.increment_command(number, START)).await?;
        }
        let jobs = String::from_iter((0..JOBS).map(|job| format!(" {job}")));
        data.call(client, &format!("RPUSH {}{jobs}", data.list(false))).await?;
        if run.cluster.evicted() > 0 {
            // The earlier set still fills the nodes, and LFU rightly prefers its keys to those that were used less.
            for turn in 0..WARMING_USES * run.setup.hot_keys {
                data.increment(client, turn % run.setup.hot_keys).await?;
            }
        }
        if run.setup.eviction.is_some() {
            let nodes = run.cluster.running().len();
            for number in 0..MEMORY_BYTES * nodes / run.copies() / run.setup.filler_bytes {
                data.increment(client, number % run.setup.hot_keys).await?;
                data.fill(client, number).await?;
            }
        }
        for _ in 0..30 {
            data.create(client).await?;
        }
        sleep(SECOND / 2).await;
        Some(data)
    }

    /// Connects to a random ready node, as through a load balancer.
    pub(super) fn connect(&self, level: Consistency) -> Option<Endpoint> {
        let cluster = &self.run.cluster;
        let mut ready = cluster.running();
        ready.retain(|node| cluster.is_ready(*node));
        let node = *ready.choose(&mut *self.run.rng.borrow_mut())?;
        self.connect_to(node, level)
    }

    pub(super) fn connect_to(&self, node: usize, level: Consistency) -> Option<Endpoint> {
        let cluster = &self.run.cluster;
        cluster.engine(node)?.check_ready().ok()?;
        let incarnation = cluster.watch(node)?.label().to_owned();
        Some(Endpoint { connection: Client::open(cluster, node, level)?, node, incarnation, level })
    }

    /// Sends commands until `is_done`. To save CPU time, it slows down while no node starts or stops.
    pub(super) async fn work(&self, level: Consistency, is_done: impl Fn() -> bool) {
        let mut connected = None;
        let mut turn = 0;
        while !is_done() {
            sleep(Duration::from_millis(self.draw(300))).await;
            if self.run.last_event.get().elapsed() > 2 * SECOND && self.draw(6) > 0 {
                continue;
            }
            let Some(mut client) = connected.take().or_else(|| self.connect(level)) else { continue };
            turn += 1;
            let answered = match self.draw(6) {
                0 => self.change(&mut client, None).await,
                1 => self.change(&mut client, Some("second")).await,
                2 => self.move_job(&mut client).await,
                3 if self.run.setup.eviction.is_some() => self.fill(&mut client, turn).await,
                _ => self.create(&mut client).await,
            };
            if answered.is_some()
                && self.increment(&mut client, turn % self.run.setup.hot_keys).await.is_some()
            {
                connected = (self.draw(5) > 0).then_some(client);
            }
        }
    }

    /// Increments the hot keys at `One` until `is_done`, so that some write to each is nearly always in flight.
    pub(super) async fn count(&self, is_done: impl Fn() -> bool) {
        let mut connected = None;
        while !is_done() {
            sleep(Duration::from_millis(self.draw(200))).await;
            let Some(mut client) = connected.take().or_else(|| self.connect(Consistency::One)) else {
                continue;
            };
            let mut is_answered = true;
            for number in 0..self.run.setup.hot_keys {
                is_answered &= self.increment(&mut client, number).await.is_some();
            }
            connected = is_answered.then_some(client);
        }
    }

    /// Sends pipelines of increments through `node` until `is_done`, and keeps the cluster evicting.
    pub(super) async fn count_and_fill(&self, node: usize, is_done: impl Fn() -> bool) {
        let mut connected = None;
        while !is_done() {
            sleep(Duration::from_millis(self.draw(400))).await;
            let Some(mut client) = connected.take().or_else(|| self.connect_to(node, Consistency::One))
            else {
                continue;
            };
            let mut is_answered = self.increment_all(&mut client).await.is_some();
            for number in 0..FILLERS_PER_PIPELINE {
                is_answered = is_answered && self.fill(&mut client, number).await.is_some();
            }
            connected = is_answered.then_some(client);
        }
    }

    /// Creates strings at `Quorum` until `is_done`, so that a write is nearly always in flight.
    pub(super) async fn keep_creating(&self, is_done: impl Fn() -> bool) {
        let mut connected = None;
        while !is_done() {
            sleep(Duration::from_millis(1 + self.draw(30))).await;
            let Some(mut client) = connected.take().or_else(|| self.connect(Consistency::Quorum)) else {
                continue;
            };
            connected = self.create(&mut client).await.map(|()| client);
        }
    }

    /// Compares all keys with what the clients were told.
    pub(super) async fn check(&self) -> Option<()> {
        let client = &mut self.connect(Consistency::Quorum)?;
        let cluster = &self.run.cluster;
        let node = client.node;
        let keys = Vec::from_iter(self.strings.borrow().keys().cloned());
        let replies = self.call(client, &format!("MGET {}", keys.join(" "))).await?.items().ok()?;
        for ((key, Expected { values, history }), reply) in self.strings.borrow().iter().zip(replies) {
            let value = reply.value().ok()?;
            let is_right = values.contains(&value) || value.is_none() && self.may_be_evicted();
            let rule = "every answered write and delete survives";
            ensure!(cluster, is_right, rule, "{key} is {value:?} at n{node}, after{history}");
        }
        for number in 0..self.run.setup.hot_keys {
            let command = self.increment_command(number, 0);
            let total = self.call(client, &command).await?.number().ok()?;
            let expected = self.totals.borrow()[number].clone();
            require(cluster, expected.contains(&total), "every answered increment counts once", || {
                format!("{command} returns {total} at n{node}, expected {expected:?}")
            });
        }
        self.check_jobs("a deployment keeps each job once").await
    }

    pub(super) async fn check_jobs(&self, rule: &str) -> Option<()> {
        let client = &mut self.connect(Consistency::Quorum)?;
        let mut lists = Vec::new();
        for list in [self.list(false), self.list(true)] {
            let jobs = self.call(client, &format!("LRANGE {list} 0 -1")).await?.items().ok()?;
            lists.push(Vec::from_iter(jobs.into_iter().flat_map(Reply::number)));
        }
        let mut jobs = lists.concat();
        jobs.sort_unstable();
        require(&self.run.cluster, jobs.into_iter().eq(0..JOBS) || self.may_be_evicted(), rule, || {
            format!("{} has {lists:?} of {JOBS} jobs", client.incarnation)
        });
        Some(())
    }

    /// Whether the policy may evict the strings and lists, which are rarely used.
    pub(super) fn may_be_evicted(&self) -> bool {
        self.run.setup.eviction == Some(EvictionPolicy::AllKeysLfu)
    }

    pub(super) async fn move_job(&self, client: &mut Endpoint) -> Option<()> {
        let is_back = self.draw(2) == 0;
        let command = format!("LMOVE {} {} LEFT RIGHT", self.list(is_back), self.list(!is_back));
        self.call(client, &command).await.map(drop)
    }

    pub(super) async fn create(&self, client: &mut Endpoint) -> Option<()> {
        let key = format!("{}:string-{}", self.prefix, self.strings.borrow().len());
        self.strings
            .borrow_mut()
            .insert(key.clone(), Expected { values: vec![None], history: String::new() });
        self.write(client, &key, Some("first")).await?;
        self.unchanged.borrow_mut().push_back(key);
        Some(())
    }

    async fn change(&self, client: &mut Endpoint, value: Option<&'static str>) -> Option<()> {
        // Two writes of a key in the same millisecond would be concurrent, so the newest keys are left alone.
        if self.unchanged.borrow().len() < 15 {
            return self.create(client).await;
        }
        let key = self.unchanged.borrow_mut().pop_front()?;
        self.write(client, &key, value).await
    }

    async fn write(&self, client: &mut Endpoint, key: &str, value: Option<&'static str>) -> Option<()> {
        let command = value.map_or_else(|| format!("DEL {key}"), |value| format!("SET {key} {value}"));
        let reply = self.call(client, &command).await;
        let mut strings = self.strings.borrow_mut();
        let expected = strings.get_mut(key)?;
        if reply.is_some() {
            expected.values.clear();
            self.run.acked_writes.set(self.run.acked_writes.get() + 1);
        }
        expected.values.push(value.map(Bytes::from));
        let Endpoint { incarnation, level, .. } = client;
        expected.history +=
            &format!(" [{} ms, {incarnation}, {level:?}] {command}: {reply:?};", self.run.now_ms());
        reply.map(drop)
    }

    async fn increment(&self, client: &mut Endpoint, number: usize) -> Option<()> {
        let command = self.increment_command(number, 1);
        let reply = self.call(client, &command).await;
        self.check_increment(client, number, reply)
    }

    /// Increments all hot keys in one pipeline. Returns `None` if the connection has timed out.
    async fn increment_all(&self, client: &mut Endpoint) -> Option<()> {
        let numbers = 0..self.run.setup.hot_keys;
        let commands = Vec::from_iter(numbers.clone().map(|number| self.increment_command(number, 1)));
        let pipeline = Vec::from_iter(commands.iter().map(|command| words(command)));
        let replies = timeout(REPLY_BOUND, client.connection.send(&pipeline)).await;
        self.run.note(format_args!("client increments all hot keys at {}: {replies:?}", client.incarnation));

        let is_answered = replies.is_ok();
        let mut replies = replies.into_iter().flatten();
        for number in numbers {
            self.check_increment(client, number, replies.next().and_then(Result::ok));
        }
        is_answered.then_some(())
    }

    /// Records an increment by one, which is in doubt without a `reply`.
    fn check_increment(&self, client: &Endpoint, number: usize, reply: Option<Reply>) -> Option<()> {
        let command = self.increment_command(number, 1);
        let expected = &mut self.totals.borrow_mut()[number];
        *expected = expected.start() + i64::from(reply.is_some())..=expected.end() + 1;
        let total = reply?.number().ok()?;
        // An overdue node reports its loss only when it has exited. If it reports none, the final check finds the reset.
        let is_report_pending =
            self.run.setup.variant == Variant::Overdue && !self.run.stopping.borrow().is_empty();
        let rule = "keys in use are not reset";
        require(
            &self.run.cluster,
            total > START || self.run.may_lose.get() || is_report_pending,
            rule,
            || format!("{command} returns {total} at {}, {:?}", client.incarnation, client.level),
        );
        Some(())
    }

    async fn fill(&self, client: &mut Endpoint, number: usize) -> Option<()> {
        let command = format!(
            "SETEX filler-{}-{number} 3600 {}",
            self.run.now_ms(),
            ".".repeat(self.run.setup.filler_bytes)
        );
        self.call(client, &command).await.map(drop)
    }

    /// Returns `None` after an error, which leaves the command in doubt.
    async fn call(&self, client: &mut Endpoint, command: &str) -> Option<Reply> {
        let Endpoint { connection, node, incarnation, level } = client;
        let cluster = &self.run.cluster;
        let sent_ms = self.run.now_ms();
        let reply = connection.run(command).await;
        let event = format!("{command:.60} sent to {incarnation} at {sent_ms} ms, {level:?}: {reply:?}");
        self.run.note(format_args!("client {event:.400}"));
        let remains = cluster.watch(*node).is_some_and(|watch| watch.label() == incarnation.as_str());
        let must_answer = remains && *level == Consistency::Quorum && !self.run.has_killed.get();
        require(cluster, reply.is_ok() || !must_answer, "a ready node answers at Quorum", || event);
        reply.ok()
    }

    fn increment_command(&self, number: usize, by: i64) -> String {
        if number.is_multiple_of(2) {
            format!("INCRBY {}:counter-{number} {by}", self.prefix)
        } else {
            format!("HINCRBY {}:hash-{number} field {by}", self.prefix)
        }
    }

    fn list(&self, is_active: bool) -> String {
        format!("{{{}}}:{}", self.prefix, if is_active { "active" } else { "waiting" })
    }

    fn draw(&self, below: u64) -> u64 {
        self.run.rng.borrow_mut().random_range(0..below)
    }
}
