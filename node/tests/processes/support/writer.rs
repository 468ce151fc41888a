//! A client that writes keys of several types, and remembers what the acknowledged writes must leave behind.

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
        self.write(
            client,
            &[format!("HSET hash:{shared} {name} {name}")],
            [(format!("HGET hash:{shared} {name}"), value.clone())],
        );
        self.write(
            client,
            &[format!("ZADD ranking 1 {name} 2 left:{name}"), format!("ZREM ranking left:{name}")],
            [(format!("ZMSCORE ranking {name} left:{name}"), Reply::Many(vec![one.clone(), Reply::Nil]))],
        );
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
        let checks = [
            (format!("MGET {{{name}}}text {{{name}}}count"), Reply::Many(vec![value, one])),
            (format!("SISMEMBER members:{shared} {name}"), Reply::Number(1)),
        ];
        self.write(client, &transaction, checks);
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
        match is_acknowledged {
            true => self.checks.extend(checks),
            false => self.failures.push(format!("{commands:?}: {replies:?}")),
        }
        is_acknowledged
    }

    /// Describes the first acknowledged write that `client` does not see.
    pub(crate) fn check_all(writers: &[Self], client: &mut Client) -> Result<(), String> {
        for checks in writers.iter().flat_map(|writer| writer.checks.chunks(PIPELINE)) {
            let replies = client.say_all(&Vec::from_iter(checks.iter().map(|(read, _)| read)));
            if let Some(((read, expected), reply)) =
                checks.iter().zip(replies).find(|(check, reply)| check.1 != *reply)
            {
                return Err(format!("`{read}` got {reply:?} instead of {expected:?}"));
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

fn has_error(reply: &Reply) -> bool {
    match reply {
        Reply::Many(items) => items.iter().any(has_error),
        reply => reply.is_error(""),
    }
}
