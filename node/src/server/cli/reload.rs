//! Reloading at run time: secret files are reloaded automatically, and settings on `SIGHUP`.

use std::convert::Infallible;

use rumour::NamespaceSettings;
use rumour::redis::LogFilter;
use rumour::settings::ports::{buffer_limits, script_limits};
use rumour::settings::watched_files::{CHECK_INTERVAL, WatchedFiles};
use rumour::settings::written::{Merged, Written};
use tokio::time::{MissedTickBehavior, interval};

use super::files;
use super::logging::{DEFAULT_FILTER, Log};
use super::server::Server;
use super::signals::Hangups;

/// The settings that can change without a restart, besides namespaces.
const CHANGEABLE: [&str; 11] = [
    "log",
    "redis_max_clients",
    "redis_max_clients_per_address",
    "redis_rate",
    "redis_rate_per_address",
    "maxmemory_clients",
    "client_query_buffer_limit",
    "client_output_buffer_limit",
    "lua_time_limit",
    "lua_step_limit",
    "lua_memory_limit",
];

pub(super) struct Reloader<'a> {
    /// The settings from flags and the environment.
    pub(super) given: &'a Written,
    pub(super) at_start: &'a Merged,
    pub(super) server: &'a Server,
    pub(super) log: &'a Log,
}

impl Reloader<'_> {
    pub(super) async fn follow(&self, mut watched: WatchedFiles<'_>, mut hangups: Hangups) -> Infallible {
        let mut tick = interval(CHECK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut namespaces = self.at_start.args.namespaces.clone();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                () = hangups.next() => match self.given.complete() {
                    // The file may be half written. Applying it would remove all namespaces.
                    Ok(settings) if settings.args.name.is_none() => tracing::error!(
                        "the settings were not reloaded: the file does not set the node's name"
                    ),
                    Ok(settings) => self.apply(&settings, &mut namespaces),
                    Err(why) => tracing::error!("the settings were not reloaded: {why}"),
                },
            }
            watched.look();
        }
    }

    /// Applies reloaded settings. `namespaces` holds the file's previous namespaces, and is updated.
    fn apply(&self, Merged { args, written }: &Merged, namespaces: &mut Vec<NamespaceSettings>) {
        let logged = self.log.set(args.log.as_deref().unwrap_or(DEFAULT_FILTER));
        let mut problems = Vec::from_iter(logged.err().map(|why| format!("log: {why}")));
        if let Some(limits) = &self.server.redis_limits {
            limits.set(files::client_limits(args));
            limits.set_for_buffers(buffer_limits(args));
            limits.set_for_scripts(script_limits(args));
            self.server.node.limit_subscribers(args.client_output_buffer_limit.unwrap_or_default());
        }
        let cache = self.server.node.cache();
        // Remove old namespaces first, because a new one may reuse a prefix.
        let stays = |former: &NamespaceSettings| {
            args.namespaces.iter().any(|now| (now.name(), now.prefix()) == (former.name(), former.prefix()))
        };
        for former in namespaces.iter().filter(|former| !stays(former)) {
            tracing::warn!(
                namespace = former.name(),
                prefix = former.prefix(),
                "the rules for this prefix were removed from the settings"
            );
            if let Err(why) = cache.remove_namespace(former.name()) {
                problems.push(format!("namespace {}: {why}", former.name()));
            }
        }
        // A namespace with a source cannot be changed, so skip it if its settings are unchanged.
        let is_fixed = |namespace: &NamespaceSettings| {
            self.at_start.args.namespaces.contains(namespace)
                && args.sources.iter().any(|source| source.namespace == namespace.name())
        };
        for namespace in args.namespaces.iter().filter(|namespace| !is_fixed(namespace)) {
            if let Err(why) = cache.set_namespace(namespace.clone()) {
                problems.push(format!("namespace {}: {why}", namespace.name()));
            }
        }
        namespaces.clone_from(&args.namespaces);
        let mut fixed = self.at_start.written.differences(written);
        fixed.retain(|key| !CHANGEABLE.contains(key));
        fixed.extend((args.sources != self.at_start.args.sources).then_some("sources"));
        problems
            .extend((!fixed.is_empty()).then(|| format!("changing {} requires a restart", fixed.join(", "))));
        if problems.is_empty() {
            tracing::info!("the settings were reloaded");
        } else {
            tracing::warn!("the settings were reloaded, but {}", problems.join("; "));
        }
    }
}
