//! Sends the same requests to a node's Redis port and to a real Redis.

use std::fmt::Write;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::{Client, Door, Reply, Server};

/// A node and a real Redis, with one connection to each.
pub(crate) struct Beside {
    pub(crate) ours: Client,
    pub(crate) real: Client,
    door: Door,
    redis: Server,
}

/// Commands whose replies have no defined order.
const UNORDERED: [&str; 6] = ["SMEMBERS", "SINTER", "SUNION", "SDIFF", "SPOP", "SRANDMEMBER"];

impl Beside {
    pub(crate) fn open() -> Self {
        Self::of(Door::open())
    }

    pub(crate) fn of(door: Door) -> Self {
        Self::between(door, Server::redis(&[]))
    }

    /// Compares with Valkey, for what is newer than the Redis of the other tests.
    pub(crate) fn valkey() -> Self {
        Self::between(Door::open(), Server::like_redis("valkey-server", &[]))
    }

    fn between(door: Door, redis: Server) -> Self {
        Self { ours: door.client(), real: redis.client(), door, redis }
    }

    /// Reconnects to both servers with the given protocol version, and removes all keys.
    pub(crate) fn restart(&mut self, protocol: &str) {
        (self.ours, self.real) = (self.door.client(), self.redis.client());
        for client in [&mut self.ours, &mut self.real] {
            client.call(&["HELLO", protocol]);
            client.call(&["FLUSHALL"]);
        }
    }

    /// Sends one request to both and compares the replies.
    pub(crate) fn ask(&mut self, request: &[impl AsRef<str>]) -> Reply {
        let request: Vec<_> = request.iter().map(AsRef::as_ref).collect();
        let [our, their] = [&mut self.ours, &mut self.real].map(|client| {
            let reply = client.call(&request);
            let reply = with_short_numbers(reply);
            match request[0].to_uppercase().as_str() {
                name if UNORDERED.contains(&name) => sorted(reply),
                "ZSCAN" => paired(reply),
                name => without_times(name, reply),
            }
        });
        assert_eq!(our, their, "ours, theirs, to {request:?}");
        our
    }

    /// Sends each line to both as an inline request, in RESP2 and in RESP3, and reports all differences
    /// together. Arguments are quoted as in `redis-cli`, and lines that begin with `#` are comments.
    pub(crate) fn replay(&mut self, requests: &str) {
        let mut differences = String::new();
        for protocol in ["2", "3"] {
            self.restart(protocol);
            for line in requests.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#')) {
                let [our, their] = [&mut self.ours, &mut self.real].map(|client| {
                    client.send(format!("{line}\r\n").as_bytes());
                    without_times(line, with_short_numbers(client.reply()))
                });
                if our != their {
                    writeln!(differences, "RESP{protocol} {line}\n  ours   {our:?}\n  theirs {their:?}")
                        .unwrap();
                }
            }
        }
        assert!(differences.is_empty(), "{differences}");
    }

    /// Sends each line as one request. Spaces separate arguments, and `''` is an empty argument.
    pub(crate) fn script(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let words: Vec<_> = line.split_whitespace().map(|word| word.trim_matches('\'')).collect();
            self.ask(&words);
        }
    }

    /// Runs [`Self::script`] in RESP2 and in RESP3, each time without keys.
    pub(crate) fn script_in_both_protocols(&mut self, script: &str) {
        for protocol in ["2", "3"] {
            self.restart(protocol);
            self.script(script);
        }
    }

    /// Sends `count` requests generated from templates. After a mismatch, prints the most recent requests.
    pub(crate) fn fuzz(
        &mut self,
        count: usize,
        templates: &[&str],
        words: &[(&str, &[&str])],
        rng: &mut SmallRng,
    ) {
        let mut history = History::default();
        for _ in 0..count {
            let template = templates[rng.random_range(0..templates.len())];
            let request = fill(template, words, rng);
            writeln!(history.0, "{request:?}").expect("a string takes all");
            self.ask(&request);
        }
        history.0.clear();
    }
}

/// Log of requests. Its last lines are printed when a test fails.
#[derive(Default)]
struct History(String);

impl Drop for History {
    fn drop(&mut self) {
        let lines: Vec<_> = self.0.lines().rev().take(40).collect();
        for line in lines.iter().rev() {
            println!("{line}");
        }
    }
}

/// Rewrites numbers with a fraction or an exponent in their shortest form, as rumour does. Before 7.2, Redis
/// printed all 17 digits.
fn with_short_numbers(reply: Reply) -> Reply {
    let short = |text: String| match text.parse::<f64>() {
        Ok(number) if number.is_finite() && text.contains(['.', 'e']) => format!("{number}"),
        _ => text,
    };
    match reply {
        Reply::Text(kind, text) => Reply::Text(kind, short(text)),
        Reply::Line(line) => match line.strip_prefix(',') {
            Some(number) => Reply::Line(format!(",{}", short(number.to_owned()))),
            None => Reply::Line(line),
        },
        Reply::Many(kind, items) => Reply::Many(kind, items.into_iter().map(with_short_numbers).collect()),
    }
}

/// Replaces the times at which consumers were active and entries delivered, and the durations since then.
fn without_times(request: &str, reply: Reply) -> Reply {
    const UNIX_MS_MIN: i64 = 1_000_000_000_000;
    let is_pending = request.starts_with("XPENDING");
    if !is_pending && !request.starts_with("XINFO") {
        return reply;
    }
    let Reply::Many(kind, mut items) = reply else { return reply };
    for at in 1..items.len() {
        let is_idle = matches!(&items[at - 1], Reply::Text(_, name) if name == "idle" || name == "inactive")
            || is_pending && at == 2;
        if items[at].number().is_some_and(|number| number >= UNIX_MS_MIN || is_idle && number >= 0) {
            items[at] = Reply::Line("a time".to_owned());
        }
    }
    Reply::Many(kind, items.into_iter().map(|item| without_times(request, item)).collect())
}

/// Sorts the items of an aggregate reply into a canonical order.
pub(crate) fn sorted(reply: Reply) -> Reply {
    match reply {
        Reply::Many(kind, mut items) => {
            items.sort_by_key(|item| format!("{item:?}"));
            Reply::Many(kind, items)
        }
        other => other,
    }
}

/// Groups a `ZSCAN` reply into pairs of member and score, and sorts the pairs.
fn paired(reply: Reply) -> Reply {
    let Reply::Many('*', mut parts) = reply else { return reply };
    let Some(Reply::Many(kind, items)) = parts.pop() else { panic!("no members: {parts:?}") };
    let pairs = items.chunks(2).map(|pair| Reply::Many(kind, pair.to_vec())).collect();
    parts.push(sorted(Reply::Many(kind, pairs)));
    Reply::Many('*', parts)
}

/// Replaces each placeholder in the template with a random choice from `words`. `word?` is optional, and
/// `word*` appears zero to four times.
fn fill(template: &str, words: &[(&str, &[&str])], rng: &mut SmallRng) -> Vec<String> {
    let mut request = Vec::new();
    for word in template.split_whitespace() {
        let (name, times) = match (word.strip_suffix('?'), word.strip_suffix('*')) {
            (Some(name), _) => (name, rng.random_range(0..2)),
            (_, Some(name)) => (name, rng.random_range(0..5)),
            _ => (word, 1),
        };
        for _ in 0..times {
            let found = words.iter().find(|(of, _)| *of == name);
            let chosen = found.map_or(name, |(_, choices)| choices[rng.random_range(0..choices.len())]);
            request.extend(chosen.split(' ').map(str::to_owned));
        }
    }
    request
}
