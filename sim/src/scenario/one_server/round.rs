//! The clients of one round. In their commands, a lower-case letter is a key and `#` is a new number.

use super::history::{Step, is_linearizable, shrink};
use crate::check::linearizable::Operation;
use crate::harness::prelude::*;

const CLIENTS: usize = 4;
const OPERATIONS_PER_CLIENT: usize = 4;
const TAGS: usize = 41;

const STRINGS: &[&str] = &[
    "GET a",
    "SET a #",
    "INCR a",
    "DEL a",
    "MGET a b",
    "MSET a # b #",
    "GET a; DEL a",
    "INCR b; INCR a; GET b",
];
const SETS: &[&str] = &["SADD s 1", "SADD s 1", "SCARD s", "SMEMBERS s; DEL s", "SADD t 1; SCARD s"];
const LARGE_SETS: &[&str] = &["SADD s 1", "SCARD s", "SPOP s 260"];
const RENAMED_SETS: &[&str] = &["SADD s 1", "SADD s 1", "SCARD t", "SCARD s; SCARD t"];
/// Only the first client renames, so that the source always exists.
const RENAME: &str = "SADD s 1; RENAME s t";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Via {
    Plain,
    Multi,
    Script,
    Rust,
    /// The first command reads a watched key, and the others are a transaction.
    Watch,
}

pub(super) struct Round<'a> {
    cluster: &'a Cluster,
    node: usize,
    prefix: String,
    bound: Duration,
    /// Numbers the calls, returns and members.
    events: Cell<i64>,
    history: RefCell<Vec<Operation<Step>>>,
}

struct Actor {
    number: usize,
    level: Consistency,
    redis: Client,
}

impl<'a> Round<'a> {
    /// Runs a round at `node`, in which no operation may take longer than `bound`.
    pub(super) async fn check(
        cluster: &'a Cluster,
        node: usize,
        number: usize,
        bound: Duration,
    ) -> Result<(), Failed> {
        let prefix = format!("{{{}}}{number}:", number % TAGS);
        let round = Self { cluster, node, prefix, bound, events: Cell::new(0), history: RefCell::default() };
        let owners = round.owners();
        let outcome = round.run().await;

        let mut history = round.history.take();
        history.sort_by_key(|operation| operation.called);
        let problem = match outcome {
            Err(error) => error.to_string(),
            Ok(()) if is_linearizable(&history) => return Ok(()),
            Ok(()) => {
                shrink(&mut history);
                "no order explains the replies marked (!)".to_owned()
            }
        };
        let lines =
            Vec::from_iter(history.into_iter().map(|operation| operation.step.description)).join("\n");
        let place =
            format!("{}* at {}, owners {owners}, then {}", round.prefix, node_name(node), round.owners());
        Err(Failed::Other(format!("{place}: {problem}\n{lines}")))
    }

    fn owners(&self) -> String {
        let slot = slot_of(self.prefix.as_bytes());
        let ranges = self.cluster.engine(self.node).map_or_default(|engine| engine.slots());
        let range = ranges.iter().filter(|range| (range.first..=range.last).contains(&slot));
        Vec::from_iter(range.flat_map(|range| &range.owners).map(ToString::to_string)).join(" ")
    }

    fn next_event(&self) -> i64 {
        self.events.replace(self.events.get() + 1) + 1
    }

    async fn run(&self) -> Result<(), Failed> {
        let mut rng = self.cluster.world().rng(&self.prefix);
        let mut clients = Vec::new();
        for number in 0..CLIENTS {
            let level = if rng.random_ratio(1, 3) { Consistency::Quorum } else { Consistency::One };
            let redis = Client::connect_at(self.cluster, self.node, "local", level).await?;
            clients.push(Actor { number, level, redis });
        }
        let choices = match rng.random_range(0..12) {
            0 => LARGE_SETS,
            1..3 => RENAMED_SETS,
            3..6 => SETS,
            _ => STRINGS,
        };
        if choices == LARGE_SETS {
            self.perform(&mut clients[0], Via::Plain, "SADD s 600").await?;
        }
        try_join_all(clients.iter_mut().map(|client| self.run_client(client, choices))).await?;
        // Some writes are lost only when the replicas merge.
        sleep(Duration::from_millis(60)).await;
        let reads = if choices == STRINGS { "GET a; GET b" } else { "SCARD s; SCARD t" };
        self.perform(&mut clients[0], Via::Plain, reads).await
    }

    async fn run_client(&self, client: &mut Actor, choices: &[&str]) -> Result<(), Failed> {
        let mut rng = self.cluster.world().rng(&format!("{}{}", self.prefix, client.number));
        for _ in 0..OPERATIONS_PER_CLIENT {
            if rng.random() {
                sleep(rng.millis(0..20)).await;
            }
            let renames = choices == RENAMED_SETS && client.number == 0;
            let text = if renames { RENAME } else { choices[rng.random_range(0..choices.len())] };
            let has_method = !text.contains(';') && !text.starts_with('M') && !text.starts_with("SPOP");
            let (via, text) = match rng.random_range(0..10) {
                0 | 1 => (Via::Multi, text),
                2 => (Via::Script, text),
                3 | 4 if has_method => (Via::Rust, text),
                5 if choices == STRINGS => (Via::Watch, "GET a; MSET a # b #"),
                _ => (Via::Plain, text),
            };
            self.perform(client, via, text).await?;
        }
        Ok(())
    }

    /// Executes the commands in `text`, and adds them to the history.
    async fn perform(&self, client: &mut Actor, via: Via, text: &str) -> Result<(), Failed> {
        let trace = self.cluster.world().trace();
        let began_ms = trace.elapsed_ms();
        let called = self.next_event();
        let text = text.replace('#', &(called * 100).to_string());
        let commands = Vec::from_iter(text.split("; ").map(str::to_owned));
        let replies = timeout(self.bound, self.send(client, via, &commands)).await;
        let returned = self.next_event();

        let label =
            format!("{began_ms}..{} ms c{} {:?} {via:?}", trace.elapsed_ms(), client.number, client.level);
        let replies =
            replies.unwrap_or_else(|_| Err(Failed::Other(format!("no reply within {:?}", self.bound))));
        let numbers = replies.and_then(|replies| {
            commands.iter().zip(replies).map(|(command, reply)| numbers_in(command, reply)).collect()
        });
        let numbers: Vec<Vec<i64>> =
            numbers.map_err(|error| Failed::Other(format!("{label} {text}: {error}")))?;
        // An aborted transaction leaves only the read before it.
        let executed = if via == Via::Watch { numbers.len() } else { commands.len() };
        if numbers.len() < executed {
            return Err(Failed::Other(format!("{label} {text}: replies are missing")));
        }

        let atomic = if via == Via::Plain { 1 } else { executed };
        let mut history = self.history.borrow_mut();
        for (commands, replies) in commands.chunks(atomic).zip(numbers.chunks(atomic)) {
            let step = Step {
                client: client.number,
                position: history.len(),
                commands: commands.to_vec(),
                replies: Some(replies.concat()),
                description: format!("{label} {} -> {:?}", commands.join("; "), replies.concat()),
            };
            history.push(Operation { called, returned, step });
        }
        Ok(())
    }

    /// Returns the words of a command, with its real keys and members.
    fn expand(&self, command: &str) -> Vec<String> {
        let expand = |word: &str| match word.parse::<usize>() {
            Ok(count) if command.starts_with("SADD") => {
                (0..count).map(|_| self.next_event().to_string()).collect()
            }
            Err(_) if word.len() == 1 => vec![format!("{}{word}", self.prefix)],
            _ => vec![word.to_owned()],
        };
        command.split(' ').flat_map(expand).collect()
    }

    async fn send(&self, client: &mut Actor, via: Via, commands: &[String]) -> Result<Vec<Reply>, Failed> {
        let expanded = Vec::from_iter(commands.iter().map(|command| self.expand(command)));
        let words =
            Vec::from_iter(expanded.iter().map(|words| Vec::from_iter(words.iter().map(String::as_str))));
        let commands = Vec::from_iter(words.iter().map(Vec::as_slice));
        match via {
            Via::Plain => client.redis.pipeline(&commands).await,
            Via::Multi => transact(&mut client.redis, &commands).await,
            Via::Watch => {
                client.redis.call(&["WATCH", commands[0][1]]).await?;
                let mut replies = vec![client.redis.call(commands[0]).await?];
                replies.extend(transact(&mut client.redis, &commands[1..]).await?);
                Ok(replies)
            }
            Via::Script => {
                let calls = words.iter().map(|words| format!("redis.call('{}'),", words.join("','")));
                let source = format!("return {{{}}}", String::from_iter(calls));
                let keys = Vec::from_iter(words.concat().into_iter().filter(|word| word.starts_with('{')));
                let count = keys.len().to_string();
                let eval = [vec!["EVAL", source.as_str(), count.as_str()], keys].concat();
                client.redis.call(&eval).await?.items()
            }
            Via::Rust => {
                let cache = self.cluster.cache(self.node).ok_or(Failed::Closed)?.with(client.level);
                Ok(vec![Box::pin(call_method(&cache, commands[0])).await?])
            }
        }
    }
}

/// Returns the replies of a transaction, which are empty if it was aborted.
async fn transact(redis: &mut Client, commands: &[&[&str]]) -> Result<Vec<Reply>, Failed> {
    let mut pipeline = commands.to_vec();
    pipeline.insert(0, &["MULTI"]);
    pipeline.push(&["EXEC"]);
    redis.pipeline(&pipeline).await?.pop().ok_or(Failed::Closed)?.items()
}

async fn call_method(cache: &Cache, words: &[&str]) -> Result<Reply, Failed> {
    let key = words[1].to_owned();
    Ok(match words[0] {
        "GET" => Reply::Bulk(cache.get(key).await?),
        "SET" => cache.set(key, words[2].to_owned()).await.map(|_| Reply::Status)?,
        "INCR" => Reply::Integer(cache.counter(key).add(1).await?),
        "DEL" => Reply::Integer(cache.delete(key).await?.into()),
        "SADD" => Reply::Integer(cache.set_of(key).insert(words[2]).await?.into()),
        "SCARD" => Reply::Integer(cache.set_of(key).len().await? as i64),
        other => return Err(Failed::Other(format!("{other} has no Rust method"))),
    })
}

/// Converts a reply to the numbers of the model. Members are only counted.
fn numbers_in(command: &str, reply: Reply) -> Result<Vec<i64>, Failed> {
    match reply {
        Reply::Status => Ok(Vec::new()),
        Reply::Array(values) if command.starts_with("MGET") => {
            values.into_iter().map(Reply::number).collect()
        }
        Reply::Array(members) => Ok(vec![members.len() as i64]),
        other => Ok(vec![other.number()?]),
    }
}
