//! Counts the instructions of the hot paths. The counts do not depend on machine load, so a regression shows
//! immediately. Each path has a limit up to an eighth above its count when the limit was set. Lower the limit
//! if a path becomes much cheaper.
//!
//! Needs valgrind, and a `gungraun-runner` whose version matches gungraun in `Cargo.lock`.

#![allow(missing_docs, reason = "what the macros make is public")]

use std::hint::black_box;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use gungraun::{
    Callgrind, EventKind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main,
};
use rumour::internals::{Engine, SetOptions};
use rumour::redis::{RedisConfig, RedisDoor, RedisStats};
use rumour::{ClusterKey, Node};
use rumour_crdt::{ActorId, Cell, DigestKey, Entry, Minter};
use rumour_transport::codec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// Number of stored keys, and of operations per measurement.
const KEYS: usize = 1024;
const PIPELINE: usize = 64;
const VALUE: [u8; 100] = [b'v'; 100];
/// The size of a reply that is a one-digit integer.
const DIGIT_BYTES: usize = ":1\r\n".len();
const HASH: &str = "HSET a 1 b 2 c 3 d 4 e 5";
const WRITTEN_MS: u64 = 1_800_000_000_000;

/// Keys with their entries, as a node stores them or a peer sends them.
type Entries = Vec<(Bytes, Entry)>;

/// Returns a configuration that limits the instructions for each of the [`KEYS`] operations.
fn at_most(instructions: u64) -> LibraryBenchmarkConfig {
    let mut callgrind = Callgrind::default();
    callgrind.hard_limits([(EventKind::Ir, instructions * KEYS as u64)]);
    let mut config = LibraryBenchmarkConfig::default();
    config.tool(callgrind);
    config
}

fn keys() -> Vec<Bytes> {
    (0..KEYS).map(|number| format!("key:{number:012}").into()).collect()
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// A node that holds all keys. Its tasks are not polled, because the number of timer firings would depend on
/// machine load.
struct Served {
    _runtime: Runtime,
    engine: Engine,
    keys: Vec<Bytes>,
    _node: Node,
}

fn served() -> Served {
    let runtime = runtime();
    let builder = Node::builder().name("bench").cluster_key(ClusterKey::from_bytes([7; 32]));
    let node = runtime.block_on(builder.listen("127.0.0.1:0").start()).expect("it starts");
    let (engine, keys) = (node.engine(), keys());
    for key in &keys {
        engine.set(key, Bytes::from_static(&VALUE), SetOptions::default()).expect("it serves");
    }
    Served { _runtime: runtime, engine, keys, _node: node }
}

/// A Redis client of the node, with its pipelines and the reply size of one pipeline.
struct Client {
    /// Runs only the Redis port and the client.
    runtime: Runtime,
    _served: Served,
    stream: TcpStream,
    pipelines: Vec<Vec<u8>>,
    reply_bytes: usize,
}

/// `command` is the request without its key, and `first` the request that creates each key, if any. Every
/// reply takes `reply_bytes`.
fn client(first: Option<&str>, command: &str, reply_bytes: usize) -> Client {
    let served = served();
    let request = |command: &str, key: &[u8]| {
        let (mut request, mut parts) = (Vec::new(), Vec::from_iter(command.split(' ').map(str::as_bytes)));
        parts.insert(1, key);
        parts.extend((command == "SET").then_some(&VALUE[..]));
        write!(request, "*{}\r\n", parts.len()).expect("memory takes it");
        for part in parts {
            write!(request, "${}\r\n", part.len()).expect("memory takes it");
            request.extend_from_slice(part);
            request.extend_from_slice(b"\r\n");
        }
        request
    };
    let pipelines = |command: &str| -> Vec<Vec<u8>> {
        let pipeline = |keys: &[Bytes]| keys.iter().flat_map(|key| request(command, key)).collect();
        served.keys.chunks(PIPELINE).map(pipeline).collect()
    };
    let creation = first.map_or_default(|first| [pipelines("DEL"), pipelines(first)].concat());
    let pipelines = pipelines(command);
    let engine = served.engine.clone();
    let runtime = runtime();
    let stream = runtime.block_on(async {
        let config =
            RedisConfig { addr: "127.0.0.1:0".parse().expect("an address"), ..RedisConfig::default() };
        let door = RedisDoor::bind(config).await.expect("a port is free");
        let addr = door.local_addr();
        tokio::spawn(door.run(engine, CancellationToken::new(), Arc::<RedisStats>::default()));
        let mut stream = TcpStream::connect(addr).await.expect("it listens");
        exchange(&mut stream, &creation, DIGIT_BYTES * PIPELINE).await;
        stream
    });
    Client { runtime, _served: served, stream, pipelines, reply_bytes: reply_bytes * PIPELINE }
}

/// Sends each pipeline and reads its replies.
async fn exchange(stream: &mut TcpStream, pipelines: &[Vec<u8>], reply_bytes: usize) {
    let mut replies = vec![0; reply_bytes];
    for pipeline in pipelines {
        stream.write_all(pipeline).await.expect("it listens");
        stream.read_exact(&mut replies).await.expect("it answers");
    }
}

#[library_benchmark]
#[bench::get(args = (None, "GET", "$100\r\n\r\n".len() + VALUE.len()), setup = client, config = at_most(2660))]
#[bench::set(args = (None, "SET", "+OK\r\n".len()), setup = client, config = at_most(4200))]
#[bench::incr(args = (Some("INCR"), "INCR", DIGIT_BYTES), setup = client, config = at_most(5500))]
#[bench::hset(args = (Some(HASH), "HSET c 6", DIGIT_BYTES), setup = client, config = at_most(6900))]
#[bench::hget(args = (Some(HASH), "HGET c", "$1\r\n3\r\n".len()), setup = client, config = at_most(4200))]
#[bench::sadd(args = (Some("SADD a b c d e"), "SADD f", DIGIT_BYTES), setup = client, config = at_most(9700))]
#[bench::zadd(args = (Some("ZADD 1 a 2 b 3 c"), "ZADD 4 b", DIGIT_BYTES), setup = client, config = at_most(10700))]
fn redis(mut client: Client) -> Client {
    client.runtime.block_on(exchange(&mut client.stream, &client.pipelines, client.reply_bytes));
    client
}

#[library_benchmark]
#[bench::all(setup = served, config = at_most(1100))]
fn embedded_get(served: Served) -> Served {
    for key in &served.keys {
        black_box(served.engine.get(key));
    }
    served
}

#[library_benchmark]
#[bench::all(setup = served, config = at_most(2480))]
fn embedded_set(served: Served) -> Served {
    for key in &served.keys {
        served.engine.set(key, Bytes::from_static(&VALUE), SetOptions::default()).expect("it serves");
    }
    served
}

/// Returns each key's entry after `writes` writes, as a peer would send it.
fn entries(writes: usize) -> Entries {
    let mut minter = Minter::new(ActorId::new(1));
    let entry = |key| {
        let mut entry = None;
        for _ in 0..writes {
            let stamp = minter.mint(WRITTEN_MS, entry.as_ref().map(Entry::newest));
            entry = Some(Entry::value(Bytes::from_static(&VALUE), None, stamp, entry.as_ref()));
        }
        (key, entry.expect("it was written"))
    };
    keys().into_iter().map(entry).collect()
}

fn two_states() -> (Entries, Entries) {
    (entries(1), entries(2))
}

#[library_benchmark]
#[bench::all(setup = two_states, config = at_most(850))]
fn merge((mut older, newer): (Entries, Entries)) -> Entries {
    for ((_, older), (_, newer)) in older.iter_mut().zip(&newer) {
        let _ = black_box(older.merge(newer));
    }
    older
}

fn versions() -> (DigestKey, Vec<(u64, u64, u64)>) {
    let (older, newer) = two_states();
    let key = DigestKey::new(&[7; 32]);
    let pairs = older.iter().zip(&newer);
    let versions = pairs.map(|((name, old), (_, new))| (key.key_hash(name), old.version(), new.version()));
    let versions = versions.collect();
    (key, versions)
}

#[library_benchmark]
#[bench::all(setup = versions, config = at_most(55))]
fn digest_update((key, versions): (DigestKey, Vec<(u64, u64, u64)>)) -> Cell {
    let mut cell = Cell::default();
    for (hash, old, new) in versions {
        cell.replace(&key, hash, old, new);
    }
    cell
}

#[library_benchmark]
#[bench::all(args = (1), setup = entries, config = at_most(940))]
fn encode(entries: Entries) -> Bytes {
    codec::encode(&entries).expect("they fit")
}

fn encoded() -> Bytes {
    codec::encode(&entries(1)).expect("they fit")
}

#[library_benchmark]
#[bench::all(setup = encoded, config = at_most(1520))]
fn decode(frame: Bytes) -> Entries {
    codec::decode(&frame).expect("own bytes")
}

library_benchmark_group!(
    name = hot_paths,
    benchmarks = [redis, embedded_get, embedded_set, merge, digest_update, encode, decode]
);

main!(library_benchmark_groups = hot_paths);
