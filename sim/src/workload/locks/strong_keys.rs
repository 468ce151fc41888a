//! A client that uses strong keys through a Redis connection, and as registers.

use rumour::internals::{LocalConnection, LocalServer};

use super::Context;
use crate::check::linearizable::Step;
use crate::check::locks::{Grant, Validity};
use crate::cluster::STRONG_PREFIX;
use crate::harness::prelude::*;

/// The number of operations after which the clients change keys, which bounds the search for a linearization.
const OPERATIONS_PER_KEY: u64 = 120;

/// A value that changes whenever the lock group may have lost state.
type Era = Option<(u64, u64)>;

/// The words whose `APPEND` was confirmed, by key and era.
pub(super) type Appended = BTreeMap<(String, Era), Vec<String>>;

/// The failure of a command.
#[derive(Debug, PartialEq, Eq)]
enum Failed {
    WithoutEffect,
    Unconfirmed,
}

pub(super) struct StrongKeyUser {
    context: Context,
    cache: Cache,
    connection: LocalConnection,
    /// The era in which the current operation began.
    era: Era,
}

/// Records an operation when it is dropped, so that one which is interrupted counts as unconfirmed.
struct Call {
    context: Context,
    key: String,
    called: i64,
    step: Option<Step>,
    is_confirmed: bool,
}

impl Drop for Call {
    fn drop(&mut self) {
        let Some(step) = self.step.take() else { return };
        let mut records = self.context.records.lock();
        if matches!(step, Step::Write(_) | Step::Swap { is_done: None | Some(true), .. }) {
            let tally = &mut records.tally;
            *(if self.is_confirmed { &mut tally.commits } else { &mut tally.unconfirmed }) += 1;
        }
        records.histories.record(&self.key, self.called, step, self.is_confirmed);
    }
}

fn text(value: Option<&Bytes>) -> &str {
    value.and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default()
}

/// Returns the value in a reply that is a bulk string or null.
fn bulk(reply: &str) -> Option<Bytes> {
    reply.lines().nth(1).map(|value| Bytes::copy_from_slice(value.as_bytes()))
}

impl StrongKeyUser {
    pub(super) async fn work(context: Context, mut rng: SmallRng) {
        loop {
            let cache = context.next_cache(&mut rng, 100).await;
            let connection = LocalServer::new(cache.engine().clone()).connect();
            let mut client = Self { context: context.clone(), cache, connection, era: None };
            for _ in 0..rng.random_range(1..20) {
                if client.operate(&mut rng).await.is_err() {
                    break;
                }
                sleep(rng.millis(0..150)).await;
            }
        }
    }

    async fn operate(&mut self, rng: &mut SmallRng) -> Result<(), Failed> {
        self.era = self.cache.engine().lock_era();
        let number = self.context.unique();
        let (round, value) = (number / OPERATIONS_PER_KEY, Bytes::from(format!("v{number}")));
        // Each era has its own keys, because an incomplete recovery may bring back older values.
        let (series, losses) = self.era.unwrap_or_default();
        let key = format!("{STRONG_PREFIX}{series:x}-{losses}-{round}");
        let set = format!("SET {key} {}", text(Some(&value)));
        match rng.random_range(0..10) {
            0 => self.get(&key).await.map(drop),
            1 => {
                let call = self.begin(&key, Step::Write(value));
                let reply = self.send(&set).await;
                self.end(call, reply.map(|_| true))
            }
            2..4 => {
                let from = self.get(&key).await?;
                let (command, to) = match &from {
                    None => (format!("{set} NX"), Some(value)),
                    Some(from) if rng.random() => (format!("{set} IFEQ {}", text(Some(from))), Some(value)),
                    Some(from) => (format!("DELEX {key} IFEQ {}", text(Some(from))), None),
                };
                let call = self.begin(&key, Step::Swap { from, to, is_done: None });
                let reply = self.send(&command).await;
                self.end(call, reply.map(|reply| matches!(reply.trim_end(), "+OK" | ":1")))
            }
            4 => {
                self.send(&format!("WATCH {key}")).await?;
                let from = self.get(&key).await?;
                let call = self.begin(&key, Step::Swap { from, to: Some(value), is_done: None });
                self.send(&format!("MULTI\r\n{set}")).await.map_err(|_| Failed::WithoutEffect)?;
                let reply = self.send("EXEC").await;
                self.end(
                    call,
                    reply.and_then(|reply| {
                        reply.starts_with("*1").then_some(true).ok_or(Failed::WithoutEffect)
                    }),
                )
            }
            5 => self.swap_register(&key, value).await,
            6..8 => self.append(format!("{STRONG_PREFIX}log-{}", round / 4), format!("w{number}")).await,
            _ => self.take_lock(number, rng).await,
        }
    }

    /// Sends inline commands, and returns their replies.
    async fn send(&mut self, commands: &str) -> Result<String, Failed> {
        let reply = self.connection.exchange(format!("{commands}\r\n").as_bytes()).await;
        let reply = text(Some(&reply)).to_owned();
        let is_expected = ["-NOQUORUM", "-TRYAGAIN", "-LOADING", "-ERR this node is shutting down"];
        match reply.lines().find(|line| line.starts_with('-')) {
            None => Ok(reply),
            Some(error) if is_expected.iter().any(|code| error.starts_with(code)) => {
                Err(Failed::WithoutEffect)
            }
            Some(error) if error.starts_with("-UNCONFIRMED") => Err(Failed::Unconfirmed),
            Some(error) if error.starts_with("-EXECABORT") && error.contains("shutting down") => {
                Err(Failed::WithoutEffect)
            }
            Some(error) => {
                self.context.cluster.violation(
                    "valid commands on strong keys are accepted",
                    format!("{commands:?}: {error}"),
                );
                Err(Failed::Unconfirmed)
            }
        }
    }

    fn is_same_era(&self) -> bool {
        self.era == self.cache.engine().lock_era()
    }

    fn begin(&self, key: &str, step: Step) -> Call {
        let called = self.context.records.lock().histories.now();
        Call {
            context: self.context.clone(),
            key: key.to_owned(),
            called,
            step: Some(step),
            is_confirmed: false,
        }
    }

    /// Ends a call. `result` says whether a conditional write was done.
    fn end(&self, mut call: Call, result: Result<bool, Failed>) -> Result<(), Failed> {
        call.is_confirmed = result.is_ok() && self.is_same_era();
        match (&result, &mut call.step) {
            (Err(Failed::WithoutEffect), step) => *step = None,
            (Ok(is_done), Some(Step::Swap { is_done: recorded, .. })) => *recorded = Some(*is_done),
            _ => {}
        }
        result.map(drop)
    }

    fn end_read(&self, mut call: Call, value: Option<Bytes>) -> Result<(), Failed> {
        call.step = Some(Step::Read(value));
        self.end(call, Ok(true))
    }

    async fn get(&mut self, key: &str) -> Result<Option<Bytes>, Failed> {
        let call = self.begin(key, Step::Read(None));
        let value = bulk(&self.send(&format!("GET {key}")).await?);
        self.end_read(call, value.clone()).map(|()| value)
    }

    async fn swap_register(&mut self, key: &str, value: Bytes) -> Result<(), Failed> {
        let failed =
            |error| if error == LockError::Unconfirmed { Failed::Unconfirmed } else { Failed::WithoutEffect };
        let (register, call) = (self.cache.register(key.to_owned()), self.begin(key, Step::Read(None)));
        let seen = register.get().await.map_err(failed)?;
        self.end_read(call, seen.value.clone())?;
        let call = self.begin(key, Step::Swap { from: seen.value, to: Some(value.clone()), is_done: None });
        // The version may have changed although the value is the same again.
        let swapped = register.compare_and_set(seen.version, value).await.map_err(failed);
        self.end(call, swapped.and_then(|version| version.map(|_| true).ok_or(Failed::WithoutEffect)))
    }

    /// Appends a word to a key that outlives eras, and checks that no word is doubled or missing.
    async fn append(&mut self, key: String, word: String) -> Result<(), Failed> {
        let reply = self.send(&format!("APPEND {key} {word},")).await;
        if reply == Err(Failed::WithoutEffect) {
            self.context.records.lock().refused.insert(word.clone());
        }
        reply?;
        let mut confirmed = Vec::new();
        if self.is_same_era() {
            let mut records = self.context.records.lock();
            let words = records.appended.entry((key.clone(), self.era)).or_default();
            words.push(word);
            confirmed.clone_from(words);
        }
        let value = bulk(&self.send(&format!("GET {key}")).await?);
        let cluster = &self.context.cluster;
        let (log, mut words) = (text(value.as_ref()), BTreeSet::new());
        if let Some(twice) = log.split_terminator(',').find(|word| !words.insert(*word)) {
            cluster.violation("a change takes effect at most once", format!("{twice} in {key}: {log}"));
        }
        if let Some(refused) = words.iter().find(|word| self.context.records.lock().refused.contains(**word))
        {
            cluster.violation("a refused change has no effect", format!("{refused} in {key}: {log}"));
        }
        if let Some(lost) =
            confirmed.iter().find(|word| !words.contains(word.as_str())).filter(|_| self.is_same_era())
        {
            cluster.violation("confirmed changes remain", format!("{lost} in {key}: {log}"));
        }
        Ok(())
    }

    /// Takes a lock as Redis libraries do. The client counts its lease on the slowest clock that is allowed.
    async fn take_lock(&mut self, owner: u64, rng: &mut SmallRng) -> Result<(), Failed> {
        let (key, lease) = (format!("{STRONG_PREFIX}lock"), LEASE_LIMIT.mul_f64(rng.random_range(0.1..=1.0)));
        let lease = Duration::from_millis(lease.as_millis() as u64);
        let end = Arc::new(Instant::now() + lease.div_f64(1.0 - CLOCK_RATE_ERROR));
        if !self.send(&format!("SET {key} {owner} NX PX {}", lease.as_millis())).await?.starts_with("+OK") {
            return Ok(());
        }
        let (context, name) = (self.context.clone(), Bytes::from(key.clone()));
        let grant = |token| {
            let grant =
                Grant { owner, is_shared: false, token, validity: Validity::Until(Arc::downgrade(&end)) };
            context.check(context.records.lock().model.grant(&name, grant));
        };
        grant(None);
        // The client outlives its node, and keeps the lock whatever the reply is.
        let fence = self.send(&format!("RUMOUR.FENCE {key} {owner}")).await;
        grant(fence.ok().and_then(|reply| reply.trim_end().strip_prefix(':')?.parse().ok()));
        if rng.random_ratio(1, 4) {
            sleep_until(*end).await;
        }
        drop(end);
        self.send(&format!("DELEX {key} IFEQ {owner}")).await.map(drop)
    }
}
