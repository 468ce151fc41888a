//! A cluster is upgraded while keys of every type are written, deleted, expired and reused, and converges.
//!
//! All clients change the *shared* keys concurrently, so the nodes only have to agree on those. Each client also
//! has its *own* keys, which it changes at `Quorum`, so their contents are known at all times.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{quorum_client, replace_under_load, start_released_cluster, wait_collected, words};
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, Type, local, wait_for};

const SHARED_KEYS: u32 = 200;
const OWN_KEYS: usize = 40;
/// How long each mix of versions runs under load.
const MIX_DURATION: Duration = Duration::from_secs(15);
/// The time to live of an own key. Its client waits for it to pass.
const SHORT_TTL: Duration = Duration::from_millis(20);

impl Type {
    fn random(rng: &mut SmallRng) -> Self {
        Self::ALL[rng.random_range(0..Self::ALL.len())]
    }

    fn add(self, key: &str, number: u32) -> String {
        match self {
            Self::String => format!("SET {key} text:{number}"),
            Self::Counter => format!("INCRBY {key} {number}"),
            Self::Hash => format!("HSET {key} {number} value"),
            Self::Set => format!("SADD {key} {number}"),
            Self::SortedSet => format!("ZADD {key} {number} {number}"),
            Self::List => format!("RPUSH {key} {number}"),
            Self::Stream => format!("XADD {key} * field {number}"),
            // So few elements are counted exactly.
            Self::HyperLogLog => format!("PFADD {key} {}", number % 16),
        }
    }

    /// Returns the command that removes these elements, if removing all of them deletes the key.
    fn remove(self, key: &str, numbers: &[u32]) -> Option<String> {
        let elements = Vec::from_iter(numbers.iter().map(u32::to_string)).join(" ");
        match self {
            Self::Hash => Some(format!("HDEL {key} {elements}")),
            Self::Set => Some(format!("SREM {key} {elements}")),
            Self::SortedSet => Some(format!("ZREM {key} {elements}")),
            Self::List => Some(format!("LPOP {key} {}", numbers.len())),
            Self::String | Self::Counter | Self::Stream | Self::HyperLogLog => None,
        }
    }

    fn read(self, key: &str) -> String {
        match self {
            Self::String | Self::Counter => format!("GET {key}"),
            Self::Hash => format!("HKEYS {key}"),
            Self::Set => format!("SMEMBERS {key}"),
            Self::SortedSet => format!("ZRANGE {key} 0 -1"),
            Self::List => format!("LRANGE {key} 0 -1"),
            Self::Stream => format!("XLEN {key}"),
            Self::HyperLogLog => format!("PFCOUNT {key}"),
        }
    }

    /// Returns the words that [`read`](Self::read) must give after these numbers were added.
    fn expected(self, numbers: &[u32]) -> Vec<String> {
        match self {
            Self::String => Vec::from_iter(numbers.last().map(|number| format!("text:{number}"))),
            Self::Counter => vec![numbers.iter().sum::<u32>().to_string()],
            Self::Hash | Self::Set | Self::SortedSet | Self::List => {
                numbers.iter().map(u32::to_string).collect()
            }
            Self::Stream => vec![numbers.len().to_string()],
            Self::HyperLogLog => {
                vec![BTreeSet::from_iter(numbers.iter().map(|number| number % 16)).len().to_string()]
            }
        }
    }
}

fn sorted(mut words: Vec<String>) -> Vec<String> {
    words.sort();
    words
}

/// A key that only one client changes.
#[derive(Debug)]
struct OwnKey {
    name: String,
    of: Type,
    /// The numbers that were added since the key last ended. Empty if the key does not exist.
    numbers: Vec<u32>,
    /// The commands that were acknowledged, for the message of a failure.
    history: Vec<String>,
}

impl OwnKey {
    fn new(name: String) -> Self {
        Self { name, of: Type::String, numbers: Vec::new(), history: Vec::new() }
    }

    /// Adds to the key or ends it. Returns whether the change was acknowledged.
    fn change(&mut self, client: &mut Client, number: u32, rng: &mut SmallRng) -> bool {
        if self.numbers.is_empty() {
            self.of = Type::random(rng);
        }
        let (name, choice) =
            (&self.name, if self.numbers.is_empty() { u8::MAX } else { rng.random_range(0..8) });
        let end = match choice {
            0 => Some(format!("DEL {name}")),
            1 => Some(format!("PEXPIRE {name} {}", SHORT_TTL.as_millis())),
            2 => self.of.remove(name, &self.numbers),
            _ => None,
        };
        match end {
            Some(_) => self.numbers.clear(),
            None => self.numbers.push(number),
        }
        let command = end.unwrap_or_else(|| self.of.add(name, number));
        let reply = client.say(&command);
        if command.starts_with("PEXPIRE") {
            std::thread::sleep(2 * SHORT_TTL);
        }
        self.history.push(command);
        let Reply::Error(error) = reply else { return true };
        assert!(!error.starts_with("WRONGTYPE"), "{error}: {self:?}");
        false
    }

    /// Returns the command that reads the key, and the sorted words of the correct reply.
    fn check(&self) -> (String, Vec<String>) {
        if self.numbers.is_empty() {
            (format!("EXISTS {}", self.name), vec!["0".to_owned()])
        } else {
            (self.of.read(&self.name), sorted(self.of.expected(&self.numbers)))
        }
    }
}

/// The client of one node.
struct Load {
    at: u64,
    rng: SmallRng,
    changes: u32,
    failures: u32,
    own: Vec<OwnKey>,
}

impl Load {
    fn new(at: u64) -> Self {
        let own = (0..OWN_KEYS).map(|key| OwnKey::new(format!("own:{at}:{key}"))).collect();
        Self { at, rng: SmallRng::seed_from_u64(at), changes: 0, failures: 0, own }
    }

    fn round(&mut self, port: u16) {
        let (mut one, mut quorum) = (Client::connect(local(port)), quorum_client(port));
        for _ in 0..5 {
            self.change_shared_key(&mut one);
            self.change_shared_key(&mut one);
            self.change_own_key(&mut quorum);
        }
    }

    /// Ignores the reply, because the key often has another type.
    fn change_shared_key(&mut self, client: &mut Client) {
        let rng = &mut self.rng;
        // Low numbers are contended, and high ones rest for long enough to expire.
        let keys = rng.random_range(1..=SHARED_KEYS);
        let (key, number) = (format!("shared:{}", rng.random_range(0..keys)), rng.random_range(1..4));
        let command = match rng.random_range(0..12) {
            0 => Some(format!("DEL {key}")),
            1 => Some(format!("PEXPIRE {key} {}", rng.random_range(1..2_000))),
            2 => Some(format!("EXPIRE {key} 100000")),
            3 => Some(format!("PERSIST {key}")),
            4 | 5 => Type::random(rng).remove(&key, &[1, 2, 3]),
            _ => None,
        };
        client.say(&command.unwrap_or_else(|| Type::random(rng).add(&key, number)));
    }

    fn change_own_key(&mut self, client: &mut Client) {
        self.changes += 1;
        let key = &mut self.own[self.rng.random_range(0..OWN_KEYS)];
        if !key.change(client, self.changes, &mut self.rng) {
            // The change may still take effect at any time, so the key's contents are unknown from now on.
            self.failures += 1;
            *key = OwnKey::new(format!("own:{}:after:{}", self.at, self.changes));
            return;
        }
        let (read, expected) = key.check();
        match client.say(&read) {
            Reply::Error(error) if !error.starts_with("WRONGTYPE") => self.failures += 1,
            reply => assert_eq!(sorted(words(reply)), expected, "{key:?}"),
        }
    }
}

/// Returns everything that a node shows of each shared key.
fn shared_keys(node: &Node) -> Vec<Vec<Vec<String>>> {
    let mut client = node.client();
    let show = |number| {
        let key = format!("shared:{number}");
        let more = [format!("TYPE {key}"), format!("PEXPIRETIME {key}"), format!("XRANGE {key} - +")];
        let reads = Type::ALL.map(|of| of.read(&key)).into_iter().chain(more);
        reads.map(|read| sorted(words(client.say(&read)))).collect()
    };
    (0..SHARED_KEYS).map(show).collect()
}

/// Waits until all nodes show the same shared keys and the correct own keys. Returns the shared keys.
fn wait_converged(nodes: &[Node], loads: &[Load]) -> Vec<Vec<Vec<String>>> {
    wait_for("the nodes have converged", 3 * PATIENCE, || {
        let first = shared_keys(&nodes[0]);
        for node in nodes {
            let (name, mut client) = (&node.spec.name, node.client());
            let shown = shared_keys(node);
            if let Some(key) = (0..shown.len()).find(|key| shown[*key] != first[*key]) {
                return Err(format!("shared:{key} is {:?} at {name}, not {:?}", shown[key], first[key]));
            }
            for key in loads.iter().flat_map(|load| &load.own) {
                let (read, expected) = key.check();
                let found = sorted(words(client.say(&read)));
                if found != expected {
                    return Err(format!("{name} shows {found:?} for {key:?}"));
                }
            }
        }
        Ok(first)
    })
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_cluster_converges_after_an_upgrade_that_reuses_keys() {
    let dir = TempDir::new();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--replicas", "3"));
    let mut loads = [0, 1, 2].map(Load::new);
    replace_under_load((&specs, &mut nodes), &[Spec::start], (&mut loads, Load::round), |_| {
        std::thread::sleep(MIX_DURATION);
    });
    for Load { changes, failures, .. } in &loads {
        assert!(*changes > 200.max(20 * failures), "{changes} changes and {failures} failures");
    }

    // The short expiries pass, and the last writes arrive.
    std::thread::sleep(Duration::from_secs(5));
    let converged = wait_converged(&nodes, &loads);
    wait_collected(&nodes);
    assert!(wait_converged(&nodes, &loads) == converged, "removing the tombstones has changed a shared key");
}
