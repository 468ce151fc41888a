//! Clients of all nodes, with default settings and skewed clocks. Commands that depend on a value must be linearizable,
//! and must see every write that was answered before them.

use crate::check::linearizable::{Operation, has_valid_order};
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "any-node",
    summary: "commands that depend on a value are linearizable through all nodes, and see every answered write",
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

const ROUNDS: usize = 12;
const PHASES_PER_ROUND: usize = 3;
const CLIENTS: usize = 4;
const SKEW_MS_MAX: i64 = 150;

/// Writes that are answered before they have replicated. In all commands, `k` is a string, `z` a sorted set, and `#` a
/// new number.
const MERGING: &[&str] = &["SET k #", "DEL k", "ZADD z # #", "DEL z"];
const DECIDING: &[&str] = &[
    "SET k # NX GET",
    "SET k # XX GET",
    "GETSET k #",
    "GETDEL k",
    "APPEND k #",
    "EVAL return(redis.call('GETSET',KEYS[1],ARGV[1])) 1 k #",
    "WATCH k #",
    "ZPOPMIN z",
    "ZADD z NX # #",
];

/// A command with its reply, which is empty for a missing value.
#[derive(Debug)]
struct Step {
    node: usize,
    command: String,
    reply: Option<String>,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Model {
    text: String,
    members: BTreeSet<String>,
}

impl Model {
    /// Returns the state after a step, or `None` if the step cannot have had its reply in this state.
    fn after(&self, step: &Step) -> Option<Self> {
        let words = Vec::from_iter(step.command.split(' '));
        let (mut next, mut reply) = (self.clone(), self.text.clone());
        match words[..] {
            ["SET", _, _, "NX", _] if !self.text.is_empty() => {}
            ["SET", _, _, "XX", _] if self.text.is_empty() => {}
            // An aborted transaction has read the key, and changed nothing.
            ["GET", _] => {}
            ["SET" | "GETSET" | "WATCH", _, value, ..] | ["EVAL", .., value] => {
                value.clone_into(&mut next.text);
            }
            ["DEL" | "GETDEL", "k"] => next.text.clear(),
            ["APPEND", _, value] => {
                next.text.push_str(value);
                reply = next.text.len().to_string();
            }
            ["ZPOPMIN", _] => reply = next.members.pop_first().unwrap_or_default(),
            ["ZADD", .., member] => reply = u8::from(next.members.insert(member.to_owned())).to_string(),
            _ => next.members.clear(),
        }
        step.reply.as_ref().is_none_or(|seen| *seen == reply).then_some(next)
    }
}

struct Round<'a> {
    cluster: &'a Cluster,
    number: usize,
    events: Cell<i64>,
    history: RefCell<Vec<Operation<Step>>>,
}

impl Round<'_> {
    fn next_event(&self) -> i64 {
        self.events.replace(self.events.get() + 1) + 1
    }

    async fn perform(&self, node: usize, template: &str) -> Result<(), Failed> {
        let mut client = Client::open(self.cluster, node, Consistency::One).ok_or(Failed::Closed)?;
        let called = self.next_event();
        // All numbers have four digits, so that their text has their order.
        let mut command = template.replace('#', &(1_000 + called).to_string());
        let named = |word: &str| {
            if word.len() == 1 && word != "1" { format!("{}{word}", self.number) } else { word.into() }
        };
        let words = Vec::from_iter(command.split(' ').map(named));

        let reply = if words[0] == "WATCH" {
            client.call(&["WATCH", &words[1]]).await?;
            let read = client.call(&["GET", &words[1]]).await?;
            let mut replies =
                client.pipeline(&[&["MULTI"][..], &["SET", &words[1], &words[2]], &["EXEC"]]).await?;
            if replies.pop().ok_or(Failed::Closed)?.items()?.is_empty() {
                "GET k".clone_into(&mut command);
            }
            read
        } else {
            client.call(&Vec::from_iter(words.iter().map(String::as_str))).await?
        };
        let reply = match reply {
            _ if MERGING.contains(&template) => None,
            Reply::Integer(number) => Some(number.to_string()),
            Reply::Array(_) => Some(reply.last_text()?),
            reply => Some(reply.text()?),
        };
        let step = Step { node, command, reply };
        self.history.borrow_mut().push(Operation { called, returned: self.next_event(), step });
        Ok(())
    }

    async fn check(self, rng: &mut SmallRng) -> Result<(), Failed> {
        let mut draw = |commands: &[&'static str]| {
            (rng.random_range(0..self.cluster.len()), commands[rng.random_range(0..commands.len())])
        };
        for _ in 0..PHASES_PER_ROUND {
            // Timestamps order a merging write only as exactly as the clocks agree.
            sleep(Duration::from_millis(2 * SKEW_MS_MAX as u64 + 1)).await;
            let (node, command) = draw(MERGING);
            self.perform(node, command).await?;
            let clients = [(); CLIENTS].map(|()| [draw(DECIDING), draw(DECIDING)]).map(async |commands| {
                for (node, command) in commands {
                    self.perform(node, command).await?;
                }
                Ok::<_, Failed>(())
            });
            try_join_all(clients).await?;
        }

        let mut history = self.history.take();
        history.sort_by_key(|operation| operation.called);
        if has_valid_order(&history, Model::default(), |step, model| model.after(step)) {
            return Ok(());
        }
        let line = |Operation { called, returned, step: Step { node, command, reply } }: &Operation<Step>| {
            format!("{called}..{returned} {} {command} -> {reply:?}", node_name(*node))
        };
        let lines = Vec::from_iter(history.iter().map(line)).join("\n");
        Err(Failed::Other(format!("no order explains round {}:\n{lines}", self.number)))
    }
}

async fn script(world: World, nodes: usize) -> Figures {
    let world = world.with_replicas(THREE_OWNERS);
    let mut rng = world.rng("any node");
    let members = if nodes == 3 && rng.random() { 5 } else { nodes };
    world.parameter("cluster_nodes", members);
    let cluster = Cluster::new(world, members, Tuning::default(), Writers::Anyone);
    // Only the replies are checked, so the nodes need not be watched.
    cluster.stop_watching();
    for node in 0..members {
        cluster.set_clock(node, rng.random_range(-SKEW_MS_MAX..=SKEW_MS_MAX));
    }
    found(&cluster, members).await;

    let latency_ms_max: u64 = rng.random_range(1..=30);
    cluster.world().parameter("latency_ms_max", latency_ms_max);
    for (from, to) in (0..members).flat_map(|from| (0..members).map(move |to| (from, to))) {
        let faults = LinkFaults::latency(rng.random_range(1..=latency_ms_max));
        cluster.slow_down(from, to, (from != to).then_some(faults));
    }
    sleep(2 * SECOND).await;

    for number in 0..ROUNDS {
        let round = Round { cluster: &cluster, number, events: Cell::new(0), history: RefCell::default() };
        require_ok(&cluster, round.check(&mut rng).await, "commands that depend on a value are linearizable");
    }
    end(&cluster).await
}
