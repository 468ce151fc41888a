//! Sends pairs of writes back to back to two nodes, so that the second overtakes the replication of the first, and
//! compares the final data with that of one server.

mod writes;

use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroUsize};
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::EvictionPolicy;
use rumour::internals::LocalServer;
use rumour_sim::Simulation;
use rumour_sim::cluster::Cluster;
use rumour_sim::net::LinkFaults;
use tokio::time::sleep;

use self::writes::{Effect, Family, SETUPS, WITHOUT_EXAMPLE, Write};
use crate::deposed::{SECOND, send};
use crate::kept_state::{LIMIT, write_values};
use crate::{is_long_form, output_of};

/// Replication takes twice as long as the pause between two writes, and the nodes are still nearby.
const LATENCY_MS: u64 = 2;
const SETTLING: Duration = Duration::from_millis(60);
const PAIRS_AT_ONCE: usize = 200;
/// The gate tries one pair in this many, and fewer still of those that begin with a routed write.
const SAMPLING: usize = 64;

#[derive(Clone, Copy)]
struct Pair {
    setup: &'static str,
    has_expiry: bool,
    writes: [Write; 2],
}

#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    data: String,
    expiries: String,
    /// Whether the second write has failed.
    has_failed: bool,
}

#[derive(Clone, Copy)]
struct Layout {
    servers: usize,
    has_worker: bool,
    is_full: bool,
}

impl Pair {
    /// Returns whether "Races in a healthy cluster" in `docs/reference/consistency.md` names a difference.
    fn may_differ(&self, expected: &Outcome, found: &Outcome) -> bool {
        use Effect::{Adds, Decides, Increments, MayExpire, Removes, Replaces};
        let [first, second] = self.writes;
        let has_same_data = expected.data == found.data;
        match (first.effect, second.effect) {
            (Decides, _) => false,
            (_, Increments | Adds | Replaces) if expected.has_failed => true,
            (Replaces, Increments) => true,
            (Replaces, Adds) => second.family == Family::Sketch,
            (Increments, Adds) => first.family == second.family,
            (Removes, Increments | Adds) | (_, MayExpire) => has_same_data,
            _ => false,
        }
    }
}

/// Returns every pair of writes. Those for one type start from each state of that type, and the others from a random one.
fn all_pairs(rng: &mut SmallRng) -> Vec<Pair> {
    let (writes, mut pairs) = (writes::all(), Vec::new());
    for (first, second) in writes.iter().flat_map(|first| writes.iter().map(move |second| (*first, *second)))
    {
        let families = [first.family, second.family];
        let is_typed = |family: &Family| *family != Family::Any;
        let suits = |family: &Family| families.contains(family) || !families.iter().any(is_typed);
        let setups = SETUPS.iter().filter(|(family, _)| suits(family));
        let mut starts = Vec::from_iter(setups.flat_map(|(_, setup)| [(*setup, false), (*setup, true)]));
        starts.push(("PING", false));
        if first.effect == Effect::Decides || families.iter().all(is_typed) && first.family != second.family {
            starts = vec![starts[rng.random_range(0..starts.len())]];
        }
        let pair = |(setup, has_expiry)| Pair { setup, has_expiry, writes: [first, second] };
        pairs.extend(starts.into_iter().map(pair));
    }
    pairs
}

/// Sends commands, in which `PAYLOAD` stands for a dump of the key `dumped`.
async fn run(cluster: &Cluster, node: usize, tag: usize, commands: &str) -> String {
    let mut connection = LocalServer::new(cluster.engine(node).unwrap()).connect();
    let mut requests = Vec::new();
    for command in commands.split("; ") {
        requests.extend(format!("*{}\r\n", command.split(' ').count()).bytes());
        for word in command.split(' ') {
            let word = if matches!(word, "K" | "L") { format!("{{{tag}}}{word}") } else { word.to_owned() };
            if word == "PAYLOAD" {
                requests.extend(connection.exchange(b"DUMP dumped\r\n").await);
            } else {
                requests.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
            }
        }
    }
    String::from_utf8_lossy(&connection.exchange(&requests).await).into_owned()
}

/// Returns whether the write has failed.
async fn perform(cluster: &Cluster, node: usize, tag: usize, write: Write) -> bool {
    match write.method {
        Some(method) => method(&cluster.cache(node).unwrap(), format!("{{{tag}}}K")).await.is_err(),
        None => run(cluster, node, tag, write.text).await.starts_with('-'),
    }
}

/// Rounds the times in some replies, because relative expiries depend on when they were set.
fn rounded(replies: &str) -> String {
    let round = |line: &str| match line.strip_prefix(':').and_then(|number| number.parse::<u64>().ok()) {
        Some(time) if time > 1_000_000_000 => format!("{}0000", time / 10_000),
        _ => line.to_owned(),
    };
    Vec::from_iter(replies.lines().filter(|line| !line.starts_with(['*', '$'])).map(round)).join(" ")
}

async fn data_of(cluster: &Cluster, node: usize, tag: usize, key: &str) -> String {
    let kind = run(cluster, node, tag, &format!("TYPE {key}")).await;
    let read = match kind.trim() {
        "+string" if run(cluster, node, tag, &format!("GET {key}")).await.contains("HYLL") => "PFCOUNT K",
        "+string" => "GET K",
        "+hash" => "HMGET K a b; HEXPIRETIME K FIELDS 2 a b",
        "+set" => "SMISMEMBER K a b",
        "+zset" => "ZRANGE K 0 -1 WITHSCORES",
        "+list" => "LRANGE K 0 -1",
        "+stream" => "XRANGE K - +; XINFO GROUPS K",
        _ => return kind.trim().to_owned(),
    };
    rounded(&(kind + &run(cluster, node, tag, &read.replace(" K", &format!(" {key}"))).await))
}

async fn outcome(cluster: &Cluster, tag: usize, pair: Pair) -> Outcome {
    let mut rng = SmallRng::seed_from_u64(tag as u64);
    let [setter, one, reader] = [(); 3].map(|()| rng.random_range(0..cluster.len()));
    let other = (one + rng.random_range(1..cluster.len().max(2))) % cluster.len();
    let expiry = if pair.has_expiry { "; EXPIRE K 100000" } else { "" };
    run(cluster, setter, tag, &format!("{}{expiry}", pair.setup)).await;
    sleep(SETTLING).await;

    perform(cluster, one, tag, pair.writes[0]).await;
    // The timestamps of two nodes show the order only of different milliseconds.
    sleep(Duration::from_millis(1)).await;
    let has_failed = perform(cluster, other, tag, pair.writes[1]).await;

    sleep(SETTLING).await;
    let data =
        [data_of(cluster, reader, tag, "K").await, data_of(cluster, reader, tag, "L").await].join(", ");
    let expiries = rounded(&run(cluster, reader, tag, "EXPIRETIME K; EXPIRETIME L; DEL K L").await);
    Outcome { data, expiries, has_failed }
}

fn outcomes(Layout { servers, has_worker, is_full }: Layout, pairs: Vec<Pair>) -> Vec<Outcome> {
    let simulation = Simulation::new(1).nodes(servers + usize::from(has_worker));
    let simulation = simulation.replicas(NonZeroU16::new(3).unwrap()).wall_budget(3_600 * SECOND);
    let simulation = simulation.configure(move |node, builder| {
        let builder = builder.bootstrap_expect(NonZeroUsize::new(servers).unwrap());
        match node {
            _ if node == servers => builder.own_nothing(),
            // The keys of the running pairs are the most recent ones.
            _ if is_full => builder.max_memory(2 * LIMIT).eviction(EvictionPolicy::AllKeysLru),
            _ => builder,
        }
    });
    output_of(simulation.run(move |cluster| async move {
        cluster.world().network().set_faults(LinkFaults { latency_ms: LATENCY_MS, ..LinkFaults::default() });
        sleep(20 * SECOND).await;
        for round in (0..40).filter(|_| is_full) {
            write_values(&cluster, servers, round).await;
            sleep(SETTLING).await;
        }
        assert_eq!(cluster.memory().iter().any(|memory| memory.evicted > 0), is_full);

        let mut outcomes = Vec::new();
        for (round, pairs) in pairs.chunks(PAIRS_AT_ONCE).enumerate() {
            if is_full {
                write_values(&cluster, servers, 40 + round).await;
                sleep(2 * SECOND).await;
            }
            send(&cluster, 0, "SET dumped 4").await;
            let tagged = pairs.iter().zip(outcomes.len()..);
            outcomes
                .extend(join_all(tagged.map(|(pair, tag)| Box::pin(outcome(&cluster, tag, *pair)))).await);
        }
        outcomes
    }))
}

fn assert_like_one_server(seed: u64, layout: Layout) {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let mut pairs = all_pairs(rng);
    let sampling =
        |pair: &Pair| if pair.writes[0].effect == Effect::Decides { 16 * SAMPLING } else { SAMPLING };
    pairs.retain(|pair| is_long_form() || rng.random_range(0..sampling(pair)) == 0);
    let expected = outcomes(Layout { servers: 1, has_worker: false, is_full: false }, pairs.clone());
    let found = outcomes(layout, pairs.clone());

    let (mut named, mut wrong) = (0, Vec::new());
    for ((pair, expected), found) in pairs.iter().zip(expected).zip(found) {
        if (&expected.data, &expected.expiries) == (&found.data, &found.expiries) {
            continue;
        }
        if pair.may_differ(&expected, &found) {
            named += 1;
        } else {
            let Pair { setup, has_expiry, writes: [first, second] } = pair;
            let (first, second) = (first.text, second.text);
            wrong.push(format!(
                "{setup} (expires: {has_expiry}), {first}, {second}: {found:?}, not {expected:?}"
            ));
        }
    }
    println!("{} pairs, {named} with a documented difference", pairs.len());
    assert!(wrong.is_empty(), "{} of {} pairs differ:\n{}", wrong.len(), pairs.len(), wrong.join("\n"));
    assert!(named > 0, "no write has overtaken another");
}

#[test]
fn every_writing_command_has_an_example() {
    let listed = output_of(
        Simulation::new(1)
            .nodes(1)
            .configure(|_, node| node)
            .run(|cluster| async move { send(&cluster, 0, "COMMAND LIST FILTERBY ACLCAT write").await }),
    );
    let mut known = BTreeSet::from_iter(WITHOUT_EXAMPLE.iter().map(|name| (*name).to_owned()));
    for write in writes::all() {
        let words = Vec::from_iter(write.text.split(' ').take(2).map(str::to_lowercase));
        known.extend([words[0].clone(), words.join("|")]);
    }
    let names = Vec::from_iter(listed.lines().filter(|line| !line.starts_with(['*', '$'])));
    assert!(names.len() > 100, "{listed}");
    assert_eq!(Vec::from_iter(names.into_iter().filter(|name| !known.contains(*name))), [""; 0]);
}

#[test]
fn three_nodes_give_the_data_of_one_server() {
    assert_like_one_server(1, Layout { servers: 3, has_worker: false, is_full: false });
}

#[test]
fn five_nodes_give_the_data_of_one_server() {
    assert_like_one_server(2, Layout { servers: 5, has_worker: false, is_full: false });
}

#[test]
fn three_nodes_and_a_worker_give_the_data_of_one_server() {
    assert_like_one_server(3, Layout { servers: 3, has_worker: true, is_full: false });
}

#[test]
fn full_nodes_give_the_data_of_one_server() {
    assert_like_one_server(4, Layout { servers: 4, has_worker: false, is_full: true });
}
