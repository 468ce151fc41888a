//! Binds and serves the Redis, admin and metrics ports.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::SettingsError;
use super::args::RedisKeys;
use super::ports::{AdminSetup, ClientPorts, RedisSetup};
use crate::admin::{AdminDoor, LeaveDesk};
use crate::engine::Engine;
use crate::redis::{LimitsHandle, RedisDoor, RedisStats};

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
        let mut admin = None;
        let mut metrics = None;
        if let Some(setup) = doors.redis {
            let RedisSetup {
                config,
                keys,
                clients,
                sentinel,
                sentinel_users,
                users,
                tls,
                limits,
                subscribers,
                scripts,
                buffers,
            } = setup;
            let mut door = empower(RedisDoor::bind(config).await.map_err(SettingsError::failed)?);
            if let Some((addr, master)) = sentinel {
                door = door.bind_sentinel(addr, master).await.map_err(SettingsError::failed)?;
            }
            if let Some(users) = sentinel_users {
                door = door.for_sentinel_users(users);
            }
            if clients == RedisKeys::Cluster {
                door = door.covering_all_clients();
            }
            door.limits().set(limits);
            door.limits().set_for_buffers(buffers);
            let door = door.limiting_subscribers(subscribers).limiting_scripts(scripts);
            let door = tls
                .into_iter()
                .fold(users.into_iter().fold(door, RedisDoor::for_users), RedisDoor::encrypted);
            redis = Some(if keys == RedisKeys::Node { door.telling_own_keys() } else { door });
        }
        if let Some(AdminSetup { addr, tokens, hosts, tls }) = doors.admin {
            let door =
                AdminDoor::bind(addr).await.map_err(SettingsError::failed)?.asking_for(tokens).named(hosts);
            admin = Some(tls.into_iter().fold(door, AdminDoor::encrypted));
        }
        if let Some(addr) = doors.metrics {
            metrics = Some(AdminDoor::bind(addr).await.map_err(SettingsError::failed)?.for_monitoring());
        }
        Ok(Self { redis, http: admin.into_iter().chain(metrics).collect() })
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
            let door = leave.cloned().into_iter().fold(door, AdminDoor::leaving);
            tasks.spawn(door.run(engine.clone(), stop.clone()));
        }
        tasks
    }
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
