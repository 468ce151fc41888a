//! Binds and serves the Redis, admin and metrics ports.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::SettingsError;
use super::args::RedisKeys;
use super::optional::SetIfSome;
use super::ports::{AdminSetup, ClientPorts};
use crate::engine::Engine;
use crate::ports::admin::{AdminDoor, AdminError, LeaveDesk};
use crate::ports::redis::{LimitsHandle, RedisDoor, RedisError, RedisStats};
use crate::replica::error::NodeError;

/// Ports that are bound before their node starts, so that a port in use is reported before anything runs.
pub struct BoundPorts {
    redis: Option<RedisDoor>,
    http: Vec<AdminDoor>,
}

impl BoundPorts {
    /// `empower` gives the Redis port control over the process, such as shutdown and the log filter.
    pub async fn bind(
        doors: ClientPorts,
        empower: impl FnOnce(RedisDoor) -> RedisDoor,
    ) -> Result<Self, SettingsError> {
        let mut redis = None;
        if let Some(setup) = doors.redis {
            let bound = RedisDoor::bind(setup.config).await;
            let mut door = empower(bound.map_err(|error| redis_failure(setup.flag, error))?);
            if let Some((addr, master)) = setup.sentinel {
                door = door
                    .bind_sentinel(addr, master)
                    .await
                    .map_err(|error| redis_failure("--sentinel", error))?;
            }
            door = door.set_if_some(setup.sentinel_users, RedisDoor::for_sentinel_users);
            if setup.clients == RedisKeys::Cluster {
                door = door.covering_all_clients();
            }
            door.limits().set(setup.limits);
            door.limits().set_for_buffers(setup.buffers);
            let door = door
                .protected_mode(!doors.is_open)
                .limiting_subscribers(setup.subscribers)
                .limiting_scripts(setup.scripts)
                .set_if_some(setup.users, RedisDoor::for_users)
                .set_if_some(setup.tls, RedisDoor::encrypted);
            redis = Some(if setup.keys == RedisKeys::Node { door.telling_own_keys() } else { door });
        }
        let mut http = Vec::new();
        if let Some(AdminSetup { flag, addr, tokens, hosts, tls }) = doors.admin {
            let door =
                bind_http(flag, addr).await?.asking_for(tokens).named(hosts).protected_mode(!doors.is_open);
            http.push(door.set_if_some(tls, AdminDoor::encrypted));
        }
        if let Some(addr) = doors.metrics {
            http.push(bind_http("--metrics", addr).await?.for_monitoring());
        }
        Ok(Self { redis, http })
    }

    pub fn redis_limits(&self) -> Option<LimitsHandle> {
        self.redis.as_ref().map(RedisDoor::limits)
    }

    /// Serves until `stop` is cancelled, or the returned tasks are dropped. With `leave`, operators can ask the
    /// node to leave.
    pub fn serve(self, engine: &Engine, stop: &CancellationToken, leave: Option<&LeaveDesk>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        if let Some(door) = self.redis {
            let stats = Arc::new(RedisStats::default());
            count_refusals(engine, stats.clone());
            tasks.spawn(door.run(engine.clone(), stop.clone(), stats));
        }
        for door in self.http {
            let door = door.set_if_some(leave.cloned(), AdminDoor::leaving);
            tasks.spawn(door.run(engine.clone(), stop.clone()));
        }
        tasks
    }
}

/// Adds the name of the setting to the error of a node that cannot bind its peer port. Returns other errors
/// unchanged.
#[must_use]
pub fn name_listen_setting(error: NodeError, setting: &str) -> NodeError {
    match error {
        // The same variant reports unusable certificates.
        NodeError::Transport(text) if text.starts_with("cannot listen") => {
            NodeError::Transport(format!("{setting}: {text}"))
        }
        other => other,
    }
}

async fn bind_http(flag: &str, addr: SocketAddr) -> Result<AdminDoor, SettingsError> {
    AdminDoor::bind(addr).await.map_err(|error| {
        let AdminError::Listen { source, .. } = error;
        cannot_bind(flag, addr, &source)
    })
}

fn redis_failure(flag: &str, error: RedisError) -> SettingsError {
    let RedisError::Listen { addr, source } = error;
    cannot_bind(flag, addr, &source)
}

fn cannot_bind(flag: &str, addr: SocketAddr, cause: &io::Error) -> SettingsError {
    SettingsError::failed(format!("{flag}: cannot bind TCP {addr}: {cause}; choose another address or port"))
}

/// Adds the Redis port's refusal counters to the node's status.
fn count_refusals(engine: &Engine, stats: Arc<RedisStats>) {
    engine.extend_status(move |status| {
        let counts = [
            ("redis_protocol_errors", &stats.protocol_errors),
            ("redis_rejected_connections", &stats.rejected_connections),
            ("redis_memory", &stats.refused_for_memory),
            ("redis_wrong_passwords", &stats.wrong_passwords),
            ("redis_denied", &stats.denied),
            ("redis_handshakes", &stats.failed_handshakes),
            ("redis_slowed", &stats.slowed),
        ];
        for (reason, count) in counts {
            status.refused.insert(reason.to_owned(), count.load(Relaxed));
        }
    });
}
