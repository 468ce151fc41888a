//! `INFO`: server state and statistics, in sections. Fields that have no meaningful value in rumour are
//! omitted.

use std::cell::OnceCell;
use std::fmt::{Display, Write as _};

use tokio::time::Instant;

use super::require_server;
use crate::base::process::ProcessorTime;
use crate::ports::redis::commands::role::{Role, checks_role_by_info, reply_once_decided};
use crate::ports::redis::commands::sentinel::{address_of, run_id};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::server_state::cluster_view::other_sentinels;
use crate::ports::redis::server_state::{Calls, REDIS_VERSION, RedisStats, Totals};
use crate::ports::redis::session::Session;
use crate::protocols::pubsub::Topic;
use crate::replica::report::status::{ExpiryStatus, NamespaceStats};
use crate::replica::snapshot::Activity;

/// The text of the reply: sections of `field:value` lines.
struct Text(String);

impl Text {
    fn section(&mut self, title: &str) {
        if !self.0.is_empty() {
            self.0 += "\r\n";
        }
        // Writing into a String cannot fail.
        let _ = write!(self.0, "# {title}\r\n");
    }

    fn field(&mut self, name: &str, value: impl Display) {
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    /// Adds a number of bytes, and a second field that shows it in the largest binary unit that it fills.
    fn size(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        let units = [(50_u32, 'P'), (40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')];
        let rounded = match units.into_iter().find(|(bits, _)| bytes >= 1_u64 << *bits) {
            Some((bits, unit)) => format!("{:.2}{unit}", bytes as f64 / (1_u64 << bits) as f64),
            None => format!("{bytes}B"),
        };
        self.field(&format!("{name}_human"), rounded);
    }
}

/// The data from which the sections are filled. Costly parts are read once, if a section needs them.
struct Facts<'a> {
    session: &'a Session,
    expiry: OnceCell<ExpiryStatus>,
    totals: OnceCell<Totals>,
    /// Whether the client has asked for the section on replication by name.
    names_replication: bool,
}

impl Facts<'_> {
    fn expiry(&self) -> &ExpiryStatus {
        self.expiry.get_or_init(|| self.session.server.expiry_status())
    }

    fn totals(&self) -> &Totals {
        self.totals.get_or_init(|| self.session.server.totals(self.expiry()))
    }
}

type Section = fn(&Facts<'_>, &mut Text);

/// The sections, in the same order as in Redis.
const SECTIONS: [(&str, Section); 14] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", processor),
    (COMMANDS, commands),
    ("Errorstats", errors),
    ("Latencystats", latencies),
    ("Cluster", cluster),
    (KEYSPACE, keyspace),
    ("Rumour", rumour),
    ("Namespaces", namespaces),
];

/// The sections of the Sentinel port. They reveal nothing about the data, because every user may read them.
const SENTINEL_SECTIONS: [(&str, Section); 2] = [("Server", server), ("Sentinel", sentinel)];

/// This section is long: it is included only if the client asks for it or for everything.
const COMMANDS: &str = "Commandstats";
/// A node that owns nothing omits this section, because an empty one stands for empty databases.
const KEYSPACE: &str = "Keyspace";

pub(crate) fn info(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.from(1).any(|section| section.eq_ignore_ascii_case(KEYSPACE.as_bytes())) {
        require_server(session, "INFO keyspace")?;
    }
    if args.len() == 1 && checks_role_by_info(session) {
        reply_once_decided(session, reply, |session, reply| write_sections(session, &[], reply));
    } else {
        write_sections(session, &Vec::from_iter(args.from(1)), reply);
    }
    Ok(())
}

fn write_sections(session: &Session, wanted: &[&[u8]], reply: &mut Reply<'_>) {
    let names = |name: &str| wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = names("all") || names("everything");
    let wants_default = wanted.is_empty() || names("default");
    let asked = |title: &str| wants_all || names(title) || (wants_default && title != COMMANDS);
    // Earlier requests of the same batch may have changed what is counted for this client.
    session.publish(Instant::now());
    let names_replication = names("replication");
    let facts = Facts { session, expiry: OnceCell::new(), totals: OnceCell::new(), names_replication };
    let mut text = Text(String::new());
    let sections: &[(&str, Section)] = if facts.session.is_sentinel { &SENTINEL_SECTIONS } else { &SECTIONS };
    for &(title, fill) in sections {
        let is_omitted = title == KEYSPACE && session.engine.owns_nothing();
        if asked(title) && !is_omitted {
            text.section(title);
            fill(&facts, &mut text);
        }
    }
    reply.verbatim(&text.0);
}

fn server(Facts { session, .. }: &Facts<'_>, text: &mut Text) {
    let uptime_s = session.server.started.elapsed().as_secs();
    text.field("redis_version", REDIS_VERSION);
    text.field("rumour_version", env!("CARGO_PKG_VERSION"));
    if let Some(commit) = crate::base::version::COMMIT {
        text.field("rumour_commit", commit);
    }
    text.field("redis_mode", if session.is_sentinel { "sentinel" } else { "standalone" });
    text.field("os", std::env::consts::OS);
    text.field("arch_bits", usize::BITS);
    text.field("process_id", std::process::id());
    text.field("run_id", run_id(session.engine.node(), session.engine.incarnation()));
    text.field("tcp_port", session.client.local().port());
    text.field("server_time_usec", session.engine.date_ms().saturating_mul(1000));
    text.field("uptime_in_seconds", uptime_s);
    text.field("uptime_in_days", uptime_s / 86_400);
}

fn sentinel(Facts { session, .. }: &Facts<'_>, text: &mut Text) {
    let name = &session.server.sentinel.name;
    let master = session.server.sentinel.master(&session.engine);
    let replicas = master.replicas(&session.engine).len();
    let (host, port) = address_of(&master, session);
    let sentinels = other_sentinels(&session.engine).len() + 1;
    let status = if master.is_up { "ok" } else { "sdown" };
    text.field("sentinel_masters", 1);
    text.field("sentinel_tilt", 0);
    text.field(
        "master0",
        format_args!(
            "name={name},status={status},address={host}:{port},slaves={replicas},sentinels={sentinels}"
        ),
    );
}

fn clients(Facts { session, .. }: &Facts<'_>, text: &mut Text) {
    text.field("connected_clients", RedisStats::read(&session.server.stats.connections_open));
    text.field("maxclients", session.server.admission.limits().connections);
    let mut blocked = 0;
    let mut tracking = 0;
    let mut subscribed = 0;
    let mut watching = 0;
    let mut watched = 0;
    session.server.clients.for_each(|details| {
        blocked += usize::from(details.is_blocked);
        tracking += usize::from(details.tracking.is_some());
        subscribed += usize::from(details.is_subscribed());
        watching += usize::from(details.transaction.watched > 0);
        watched += details.transaction.watched;
    });
    text.field("blocked_clients", blocked);
    text.field("tracking_clients", tracking);
    text.field("pubsub_clients", subscribed);
    text.field("watching_clients", watching);
    // Unlike in Redis, a key counts once for each client that watches it.
    text.field("total_watched_keys", watched);
}

fn memory(Facts { session, .. }: &Facts<'_>, text: &mut Text) {
    let entries = session.engine.memory();
    let process = session.server.process_memory();
    let used = entries.used_bytes;
    let peak = session.server.peak_bytes(used);
    text.size("used_memory", used);
    text.size("used_memory_peak", peak);
    text.field("used_memory_peak_perc", format_args!("{:.2}%", 100.0 * used as f64 / peak.max(1) as f64));
    process.limit_bytes.into_iter().for_each(|bytes| text.size("total_system_memory", bytes));
    if let Some(resident) = process.resident_bytes {
        text.size("used_memory_rss", resident);
        if used > 0 {
            text.field("mem_fragmentation_ratio", format_args!("{:.2}", resident as f64 / used as f64));
        }
    }
    let (scripts, script_bytes) = session.engine.services().scripts.usage();
    text.size("used_memory_scripts", script_bytes as u64);
    text.field("number_of_cached_scripts", scripts);
    let (libraries, functions) = session.engine.services().libraries.count();
    text.field("number_of_functions", functions);
    text.field("number_of_libraries", libraries);
    text.size("maxmemory", entries.max_bytes);
    text.field("maxmemory_policy", entries.policy);
}

fn persistence(Facts { session, .. }: &Facts<'_>, text: &mut Text) {
    text.field("loading", u8::from(!session.engine.is_serving()));
    if let Some(snapshots) = &session.engine.snapshot_status() {
        let percent =
            |activity| Some(snapshots.progress.filter(|progress| progress.activity == activity)?.percent);
        percent(Activity::Reading).into_iter().for_each(|percent| text.field("loading_loaded_perc", percent));
        text.field("rdb_bgsave_in_progress", u8::from(percent(Activity::Writing).is_some()));
        text.field("current_fork_perc", percent(Activity::Writing).unwrap_or(0));
        let has_failed = snapshots.error.is_some() || snapshots.location_error.is_some();
        text.field("rdb_last_bgsave_status", if has_failed { "err" } else { "ok" });
        text.field("rdb_saves", snapshots.taken);
        if let Some(latest) = &snapshots.latest {
            text.field("rdb_last_save_time", (latest.began_ms + latest.took_ms) / 1000);
            text.field("rdb_last_bgsave_time_sec", latest.took_ms / 1000);
        }
    } else {
        text.field("rdb_bgsave_in_progress", 0);
        text.field("rdb_saves", 0);
    }
    ["async_loading", "aof_enabled", "aof_rewrite_in_progress"]
        .into_iter()
        .for_each(|name| text.field(name, 0));
}

fn stats(facts: &Facts<'_>, text: &mut Text) {
    let session = facts.session;
    for (name, count) in &facts.totals().counts {
        text.field(name, count);
    }
    let subscribers = &session.engine.pubsub().subscribers;
    for (name, topic) in
        ["pubsub_channels", "pubsub_patterns", "pubsubshard_channels"].into_iter().zip(Topic::ALL)
    {
        text.field(name, subscribers.count_names(topic));
    }
    text.field("pubsub_disconnections", subscribers.disconnected.get());
    text.field("tracking_total_keys", session.engine.replica().tracked.count());
    let flow = session.server.flow();
    text.field("instantaneous_ops_per_sec", flow.commands);
    for (name, bytes) in
        [("instantaneous_input_kbps", flow.input_bytes), ("instantaneous_output_kbps", flow.output_bytes)]
    {
        text.field(name, format_args!("{:.2}", bytes as f64 / 1024.0));
    }
}

fn replication(Facts { session, names_replication, .. }: &Facts<'_>, text: &mut Text) {
    // Load balancers and libraries ask for this section by name to learn whether a node accepts writes. Monitoring,
    // which expects one master, and ioredis, which may expect a replica, ask for all sections.
    match Role::of(session, !*names_replication) {
        Role::Master { replicas } => {
            text.field("role", "master");
            text.field("connected_slaves", replicas.len());
            for (index, replica) in replicas.iter().enumerate() {
                text.field(
                    &format!("slave{index}"),
                    format_args!(
                        "ip={},port={},state=online,offset=0",
                        replica.addr.host(),
                        replica.addr.port()
                    ),
                );
            }
        }
        Role::Replica { host, port, is_linked } => {
            text.field("role", "slave");
            text.field("master_host", host);
            text.field("master_port", port);
            text.field("master_link_status", if is_linked { "up" } else { "down" });
            text.field("master_sync_in_progress", u8::from(!session.engine.is_serving()));
            text.field("slave_repl_offset", 0);
            text.field("slave_read_only", 0);
            text.field("connected_slaves", 0);
        }
    }
    text.field("master_failover_state", "no-failover");
    text.field("master_replid", run_id(session.engine.node(), session.engine.incarnation()));
    text.field("master_repl_offset", 0);
}

fn processor(facts: &Facts<'_>, text: &mut Text) {
    text.field("exclusive_execution_usec", facts.session.server.execution_lock.exclusive_time().as_micros());
    let Some(ProcessorTime { user, system, children_user, children_system, .. }) = ProcessorTime::so_far()
    else {
        return;
    };
    for (name, time) in [
        ("used_cpu_sys", system),
        ("used_cpu_user", user),
        ("used_cpu_sys_children", children_system),
        ("used_cpu_user_children", children_user),
    ] {
        text.field(name, format_args!("{:.6}", time.as_secs_f64()));
    }
}

fn commands(facts: &Facts<'_>, text: &mut Text) {
    for (name, &Calls { calls, nanos, rejected, failed }) in &facts.totals().calls {
        let usec = nanos / 1000;
        let usec_per_call = nanos as f64 / 1000.0 / calls.max(1) as f64;
        text.field(
            &format!("cmdstat_{name}"),
            format_args!(
                "calls={calls},usec={usec},usec_per_call={usec_per_call:.2},rejected_calls={rejected},failed_calls={failed}"
            ),
        );
    }
}

fn latencies(facts: &Facts<'_>, text: &mut Text) {
    for (name, latencies) in &facts.totals().latencies {
        let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|share| latencies.quantile(share));
        text.field(
            &format!("latency_percentiles_usec_{name}"),
            format_args!("p50={p50}.000,p99={p99}.000,p99.9={p999}.000"),
        );
    }
}

fn errors(facts: &Facts<'_>, text: &mut Text) {
    for (code, count) in &facts.totals().errors {
        text.field(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

fn cluster(_: &Facts<'_>, text: &mut Text) {
    text.field("cluster_enabled", 0);
}

fn keyspace(facts: &Facts<'_>, text: &mut Text) {
    for (database, (keys, expires)) in facts.session.engine.databases().into_iter().enumerate() {
        if keys > 0 {
            let avg_ttl = if expires > 0 { facts.expiry().mean_ttl_ms } else { 0 };
            text.field(
                &format!("db{database}"),
                format_args!("keys={keys},expires={expires},avg_ttl={avg_ttl}"),
            );
        }
    }
}

fn namespaces(Facts { session, .. }: &Facts<'_>, text: &mut Text) {
    for (name, stats) in &session.engine.replica().namespaces.now().all_stats() {
        let NamespaceStats { lookups, hits, misses, writes, evictions, loads, load_errors, stale, .. } =
            stats;
        // The name is user input, so it must not be able to end the field or the line.
        let name: String = name.chars().map(|c| if c == ':' || c.is_control() { '_' } else { c }).collect();
        text.field(
            &format!("namespace_{name}"),
            format_args!(
                "lookups={lookups},hits={hits},misses={misses},writes={writes},evictions={evictions},loads={loads},load_errors={load_errors},stale={stale}"
            ),
        );
    }
}

/// Adds the counts that have no equivalent in Redis.
fn rumour(Facts { session, .. }: &Facts<'_>, text: &mut Text) {
    let engine = &session.engine;
    let replica = engine.replica();
    text.field("node", engine.node());
    text.field("cluster", &replica.status.cluster);
    text.field("members", engine.members().len());
    text.field("tombstones", replica.store.tombstones());
    text.field("invalidations", replica.store.invalidations().len());
    text.field("stubs", engine.memory().stubs);
    text.field("conflicts", replica.counters.conflicts.get());
    text.field("replication_queued", replica.fanout.queued());
    text.field("sync_sessions", replica.counters.sync_sessions.get());
}
