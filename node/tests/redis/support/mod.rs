//! A node with a Redis port, and the shared client with raw replies.

#![allow(dead_code, unused_imports, reason = "the memory tests use a part")]

pub(crate) mod beside;
pub(crate) mod cluster;

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rumour::redis::{RedisConfig, RedisDoor, RedisStats, Users, UsersFile};
use rumour::snapshot::SnapshotSettings;
use rumour::{ClusterKey, Node, NodeBuilder};
use tokio::runtime::Runtime;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::shared::embedded::single;
pub(crate) use crate::shared::process::printed_by;
pub(crate) use crate::shared::reply::RawReply as Reply;
pub(crate) use crate::shared::resp::{RawClient as Client, encode};
pub(crate) use crate::shared::server::Server;
pub(crate) use crate::shared::{PATIENCE, assert_contains, eventually, wait_value};

/// Changes a listener before it serves.
pub(crate) type Equip = fn(RedisDoor, &Runtime) -> RedisDoor;

/// A node with a running Redis listener. By default it forms its own cluster.
pub(crate) struct Door {
    pub(crate) addr: SocketAddr,
    pub(crate) sentinel_addr: Option<SocketAddr>,
    pub(crate) stats: Arc<RedisStats>,
    stop: CancellationToken,
    _stops_listener: DropGuard,
    pub(crate) node: Node,
    task: Option<tokio::task::JoinHandle<()>>,
    pub(crate) runtime: Runtime,
}

impl Door {
    pub(crate) fn open() -> Self {
        Self::open_with(|_| {})
    }

    /// Starts a node that has no memory limit, as Redis by default.
    pub(crate) fn unlimited() -> Self {
        Self::open_on(|node| node.max_memory(0), |_| {})
    }

    /// Starts a node with default settings, and connects a client.
    pub(crate) fn with_client() -> (Self, Client) {
        let door = Self::open();
        let client = door.client();
        (door, client)
    }

    /// Starts a node that keeps its snapshots in `folder`, and waits until it has loaded the latest.
    pub(crate) fn with_snapshots(folder: &Path, key: &ClusterKey) -> Self {
        let snapshots = SnapshotSettings::new(folder.to_str().unwrap()).unwrap();
        let door = Self::open_on(|node| node.cluster_key(key.clone()).snapshots(snapshots), |_| {});
        door.runtime.block_on(door.node.ready()).unwrap();
        door
    }

    pub(crate) fn open_with(change: impl FnOnce(&mut RedisConfig)) -> Self {
        Self::open_on(|node| node, change)
    }

    /// Starts a node with custom node and listener settings.
    pub(crate) fn open_on(
        settings: impl FnOnce(NodeBuilder) -> NodeBuilder,
        change: impl FnOnce(&mut RedisConfig),
    ) -> Self {
        Self::open_equipped(settings, change, |door, _| door)
    }

    /// Like [`open_on`](Self::open_on), and lets `equip` change the bound listener.
    pub(crate) fn open_equipped(
        settings: impl FnOnce(NodeBuilder) -> NodeBuilder,
        change: impl FnOnce(&mut RedisConfig),
        equip: Equip,
    ) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let mut config = RedisConfig { addr: (Ipv4Addr::LOCALHOST, 0).into(), ..RedisConfig::default() };
        change(&mut config);
        let (node, door) = runtime.block_on(async {
            let node = settings(single().name("door")).start().await.unwrap();
            (node, RedisDoor::bind(config).await.unwrap())
        });
        let door = equip(door, &runtime);
        let sentinel_addr = door.sentinel_addr();
        let (addr, stop, stats) = (door.local_addr(), CancellationToken::new(), Arc::<RedisStats>::default());
        let task = runtime.spawn(door.run(node.engine(), stop.clone(), Arc::clone(&stats)));
        Self {
            addr,
            sentinel_addr,
            stats,
            node,
            _stops_listener: stop.clone().drop_guard(),
            stop,
            task: Some(task),
            runtime,
        }
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.addr)
    }

    /// Stops the Redis listener and waits until it has shut down.
    pub(crate) fn close(&mut self) {
        self.stop.cancel();
        if let Some(task) = self.task.take() {
            let ended = async { tokio::time::timeout(PATIENCE, task).await };
            self.runtime.block_on(ended).expect("the door did not close").unwrap();
        }
    }

    /// Stops the listener, and then the node gracefully.
    pub(crate) fn stop(mut self) {
        self.close();
        self.runtime.block_on(self.node.stop()).unwrap();
    }
}

/// Returns the single-line reply `text`, whose first byte is its type.
pub(crate) fn line(text: &str) -> Reply {
    Reply::Line(text.to_owned())
}

pub(crate) fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

pub(crate) fn bulk(text: &str) -> Reply {
    Reply::Text('$', text.to_owned())
}

/// Returns whether a reply is an error that starts with `start`.
pub(crate) fn is_error(reply: &Reply, start: &str) -> bool {
    matches!(reply, Reply::Line(line) if line.strip_prefix('-').is_some_and(|error| error.starts_with(start)))
}

/// Asserts that the reply to a request is a single line that starts with `start`, which includes its type.
#[track_caller]
pub(crate) fn assert_line(client: &mut Client, request: &str, start: &str) {
    let reply = client.say(request);
    assert!(matches!(&reply, Reply::Line(line) if line.starts_with(start)), "{request}: {reply:?}");
}

/// Sends `bytes` on a new connection, shuts down its write side, and returns everything that the server
/// replies.
pub(crate) fn exchange(addr: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut client = Client::connect(addr);
    client.send(bytes);
    // The server may have closed the connection already.
    let _ = client.stream.get_ref().shutdown(std::net::Shutdown::Write);
    let mut answer = Vec::new();
    let _ = client.stream.read_to_end(&mut answer);
    answer
}

/// Returns a listener with these users, besides an open `default`.
pub(crate) fn with_users(door: RedisDoor, users: &'static str) -> RedisDoor {
    struct Fixed(&'static str);

    impl UsersFile for Fixed {
        fn read(&self) -> Result<String, String> {
            Ok(format!("user default on nopass ~* &* +@all\n{}", self.0))
        }

        fn write(&self, _: &str) -> Result<(), String> {
            Err("the users are fixed".to_owned())
        }
    }

    door.for_users(Users::from_file(Fixed(users)).unwrap())
}
