//! A client that writes keys of several types, and remembers what the acknowledged writes must leave behind.

use std::collections::BTreeMap;

use super::{Client, Node, Reply};

const COUNTERS: usize = 8;
/// The number of members with which the shared sorted set starts.
const RANKED: usize = 2_000;
const PIPELINE: usize = 500;

/// A command that reads, and the reply that it must get.
type Check = (String, Reply);

/// One of several clients that share counters, hashes and a large sorted set.
#[derive(Default)]
pub(crate) struct Writer {
    number: usize,
    rounds: usize,
    checks: Vec<Check>,
    /// For each command that reads elements of a shared collection, their names and the replies that they must get. A node
    /// that does not own the collection fetches all of it for a quorum read, so one command reads many elements.
    elements: BTreeMap<String, Vec<Check>>,
    /// The acknowledged increments of each counter.
    increments: [usize; COUNTERS],
    /// The commands that failed, with their replies. They may or may not have taken effect.
    pub(crate) failures: Vec<String>,
}

impl Writer {
    /// Returns `N` writers, and fills their sorted set through `node`.
    pub(crate) fn prepare<const N: usize>(node: &Node) -> [Self; N] {
        let members = String::from_iter((1..=RANKED).map(|member| format!(" -{member} first:{member}")));
        let mut client = node.client_with("RUMOUR.CONSISTENCY READ ALL WRITE ALL");
        assert_eq!(client.say(&format!("ZADD ranking{members}")), Reply::Number(RANKED as i64));
        std::array::from_fn(|number| Self { number, ..Self::default() })
    }

    pub(crate) fn rounds(&self) -> usize {
        self.rounds
    }

    /// Sends one write of each kind. No later write replaces one of them, so each loss stays visible.
    pub(crate) fn round(&mut self, client: &mut Client) {
        let (round, shared) = (self.rounds, self.rounds % COUNTERS);
        let name = format!("{}:{round}", self.number);
        let (value, one) = (Reply::bulk(&name), Reply::bulk("1"));
        self.rounds += 1;
        self.increments[shared] += usize::from(self.write(client, &[format!("INCR count:{shared}")], []));
        self.write(
            client,
            &[format!("SET text:{name} {name}")],
            [(format!("GET text:{name}"), value.clone())],
        );
        if self.write(client, &[format!("HSET hash:{shared} {name} {name}")], []) {
            self.expect_element(format!("HMGET hash:{shared}"), &name, value.clone());
        }
        let ranks = [format!("ZADD ranking 1 {name} 2 left:{name}"), format!("ZREM ranking left:{name}")];
        if self.write(client, &ranks, []) {
            self.expect_element("ZMSCORE ranking".to_owned(), &name, one.clone());
            self.expect_element("ZMSCORE ranking".to_owned(), &format!("left:{name}"), Reply::Nil);
        }
        self.write(
            client,
            &[format!("SET deleted:{name} {name}"), format!("DEL deleted:{name}")],
            [(format!("GET deleted:{name}"), Reply::Nil)],
        );
        let transaction = [
            "MULTI".to_owned(),
            format!("SET {{{name}}}text {name}"),
            format!("INCR {{{name}}}count"),
            format!("SADD members:{shared} {name}"),
            "EXEC".to_owned(),
        ];
        let check = (format!("MGET {{{name}}}text {{{name}}}count"), Reply::Many(vec![value, one]));
        if self.write(client, &transaction, [check]) {
            self.expect_element(format!("SMISMEMBER members:{shared}"), &name, Reply::Number(1));
        }
    }

    fn expect_element(&mut self, read: String, name: &str, expected: Reply) {
        self.elements.entry(read).or_default().push((name.to_owned(), expected));
    }

    /// Keeps `checks` if all commands are acknowledged, and returns whether they are.
    fn write(
        &mut self,
        client: &mut Client,
        commands: &[String],
        checks: impl IntoIterator<Item = Check>,
    ) -> bool {
        let replies = client.say_all(commands);
        let is_acknowledged = !replies.iter().any(has_error);
        if is_acknowledged {
            self.checks.extend(checks);
        } else {
            self.failures.push(format!("{commands:?}: {replies:?}"));
        }
        is_acknowledged
    }

    /// Describes the first acknowledged write that `client` does not see.
    pub(crate) fn check_all(writers: &[Self], client: &mut Client) -> Result<(), String> {
        for writer in writers {
            check_replies(client, &writer.checks)?;
            for (read, elements) in &writer.elements {
                check_elements(client, read, elements)?;
            }
        }
        for counter in 0..COUNTERS {
            let acknowledged: usize = writers.iter().map(|writer| writer.increments[counter]).sum();
            let sent: usize =
                writers.iter().map(|writer| (counter..writer.rounds).step_by(COUNTERS).len()).sum();
            let reply = client.say(&format!("GET count:{counter}"));
            if !(acknowledged..=sent).any(|total| reply == Reply::bulk(&total.to_string())) {
                return Err(format!(
                    "count:{counter} is {reply:?} after {acknowledged} of {sent} increments"
                ));
            }
        }
        match client.say("ZCOUNT ranking -inf (0") {
            reply if reply == Reply::Number(RANKED as i64) => Ok(()),
            reply => Err(format!("{reply:?} of the first {RANKED} members are left")),
        }
    }
}

/// Sends the reads in pipelines, and describes the first one that gets another reply.
pub(crate) fn check_replies(client: &mut Client, checks: &[Check]) -> Result<(), String> {
    checks.chunks(PIPELINE).try_for_each(|checks| {
        compare(checks, client.say_all(&Vec::from_iter(checks.iter().map(|(read, _)| read))))
    })
}

fn check_elements(client: &mut Client, read: &str, elements: &[Check]) -> Result<(), String> {
    elements.chunks(PIPELINE).try_for_each(|elements| {
        let names = Vec::from_iter(elements.iter().map(|(name, _)| name.as_str())).join(" ");
        match client.say(&format!("{read} {names}")) {
            Reply::Many(replies) if replies.len() == elements.len() => {
                compare(elements, replies).map_err(|error| format!("in `{read}`, {error}"))
            }
            reply => Err(format!("`{read}` got {reply:?}")),
        }
    })
}

fn compare(checks: &[Check], replies: Vec<Reply>) -> Result<(), String> {
    match checks.iter().zip(replies).find(|(check, reply)| check.1 != *reply) {
        Some(((read, expected), reply)) => Err(format!("`{read}` got {reply:?} instead of {expected:?}")),
        None => Ok(()),
    }
}

fn has_error(reply: &Reply) -> bool {
    match reply {
        Reply::Many(items) => items.iter().any(has_error),
        reply => reply.is_error(""),
    }
}
