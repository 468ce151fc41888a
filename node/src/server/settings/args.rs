//! The settings of a node, as flags and environment variables.

use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::{BoolishValueParser, EnumValueParser};
use clap::{Args, ValueEnum};
use rumour_transport::Congestion;

use super::help;
use super::preset::Preset;
use super::sources::SourceTable;
use super::values::Trimmed;
use crate::base::keyspace_events::KeyspaceEvents;
use crate::base::memory_plan::MaxMemory;
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::cluster::gossip::RedisAddr;
use crate::cluster::placement::Replicas;
use crate::ports::redis::{MasterName, OutputBufferLimit};
use crate::replica::config::{EvictionPolicy, NamespaceSettings};

/// Flags override the environment, which overrides the configuration file, which overrides a preset and the defaults.
#[derive(Debug, Default, Args)]
#[command(mut_args = help::arrange, after_help = help::AFTER_SHORT, after_long_help = help::AFTER_LONG)]
pub struct RunArgs {
    /// Configuration file; its keys are named like these flags, with underscores [default: ./rumour.toml if there is one]
    #[arg(long, env = "RUMOUR_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Defaults for applications that were written for one Redis: --route all, --replicas all, --partition majority,
    /// --eviction noeviction, --redis-clients cluster, and --sentinel on the Redis port plus 20000 [default: none]
    #[arg(long, env = "RUMOUR_PRESET", value_name = "NAME", value_parser = Trimmed(EnumValueParser::<Preset>::new()), ignore_case = true)]
    pub preset: Option<Preset>,
    /// This node's stable name: lower-case letters, digits, '-' and '.'
    #[arg(long, env = "RUMOUR_NAME", value_parser = Trimmed(String::from_str))]
    pub name: Option<String>,
    /// The cluster's name [default: rumour]
    #[arg(long, env = "RUMOUR_CLUSTER", value_parser = Trimmed(String::from_str))]
    pub cluster: Option<String>,
    /// UDP address for peers, or a port on all interfaces [default: 0.0.0.0:7400]
    #[arg(long, env = "RUMOUR_LISTEN", value_name = "ADDR", value_parser = Trimmed(String::from_str))]
    pub listen: Option<String>,
    /// Address or host name, with the port, at which peers reach this node, if it differs from the listen address
    #[arg(long, env = "RUMOUR_ADVERTISE", value_name = "ADDR", value_parser = Trimmed(String::from_str))]
    pub advertise: Option<String>,
    /// Congestion controller for traffic to peers. Try bbr on long links that lose packets; it is experimental,
    /// and sends about 2.1 times the data over a full link, where cubic sends 1.1 times [default: cubic]
    #[arg(long, env = "RUMOUR_CONGESTION_CONTROL", value_name = "cubic|bbr", value_parser = Trimmed(Congestion::from_str))]
    pub congestion_control: Option<Congestion>,
    /// Whether the kernel may split large sends into UDP packets; turn it off if connections to peers stall behind a
    /// tunnel or NAT [default: true]
    #[arg(long, env = "RUMOUR_SEGMENTATION_OFFLOAD", value_name = "true|false", value_parser = Trimmed(BoolishValueParser::new()), hide_possible_values = true)]
    pub segmentation_offload: Option<bool>,
    /// Address of a peer to contact at startup, or its port on 127.0.0.1; may be repeated
    #[arg(long = "seed", env = "RUMOUR_SEEDS", value_name = "ADDR", value_delimiter = ',')]
    pub seeds: Vec<String>,
    /// For a seed that is a DNS name for several nodes: form the cluster once this many are up; must be more
    /// than half of them
    #[arg(long, env = "RUMOUR_BOOTSTRAP_EXPECT", value_name = "NODES", value_parser = Trimmed(count::<NonZeroUsize>))]
    pub bootstrap_expect: Option<NonZeroUsize>,
    #[arg(long, env = "RUMOUR_REPLICAS", value_name = "N|all", help = replicas_help(), value_parser = Trimmed(Replicas::from_str))]
    pub replicas: Option<Replicas>,
    /// This node's failure domain, such as a rack or a data centre; the owners of a key are placed in
    /// different zones if there are enough zones
    #[arg(long, env = "RUMOUR_ZONE", value_parser = Trimmed(String::from_str))]
    pub zone: Option<String>,
    /// This node's relative share of the data: a node of weight 2 owns twice as much as a node of weight 1,
    /// and a node of weight 0 owns nothing and has no vote [default: 1]
    #[arg(long, env = "RUMOUR_WEIGHT", value_name = "N", value_parser = Trimmed(weight))]
    pub weight: Option<u16>,
    /// TCP address for Redis clients, a port on 127.0.0.1, or "off" [default: 127.0.0.1:6379]
    #[arg(long, env = "RUMOUR_REDIS", value_name = "ADDR", value_parser = Trimmed(String::from_str))]
    pub redis: Option<String>,
    /// Address at which Redis clients reach this node, if it differs from --redis; cluster-aware clients
    /// learn it from any node
    #[arg(long, env = "RUMOUR_REDIS_ADVERTISE", value_name = "ADDR", value_parser = Trimmed(RedisAddr::from_str))]
    pub redis_advertise: Option<RedisAddr>,
    /// File with the password that Redis clients must send; `RUMOUR_REDIS_PASSWORD` can hold the password itself
    /// [default: none]
    #[arg(long, env = "RUMOUR_REDIS_PASSWORD_FILE", value_name = "FILE")]
    pub redis_password_file: Option<PathBuf>,
    /// Whether the Redis, Sentinel and admin ports serve only this machine while they need no credentials [default: true]
    #[arg(long, env = "RUMOUR_PROTECTED_MODE", value_name = "true|false", value_parser = Trimmed(BoolishValueParser::new()), hide_possible_values = true)]
    pub protected_mode: Option<bool>,
    /// File with users and their permissions, in the ACL syntax of Redis, instead of one password
    #[arg(long, env = "RUMOUR_REDIS_USERS_FILE", value_name = "FILE")]
    pub redis_users_file: Option<PathBuf>,
    /// TLS certificate (PEM) for the Redis port [default: no TLS]
    #[arg(long, env = "RUMOUR_REDIS_CERT_FILE", value_name = "FILE")]
    pub redis_cert_file: Option<PathBuf>,
    /// Private key (PEM) for --redis-cert-file
    #[arg(long, env = "RUMOUR_REDIS_CERT_KEY_FILE", value_name = "FILE")]
    pub redis_cert_key_file: Option<PathBuf>,
    /// Require Redis clients to present a certificate from one of these CAs (PEM) [default: not required]
    #[arg(long, env = "RUMOUR_REDIS_CA_FILE", value_name = "FILE")]
    pub redis_ca_file: Option<PathBuf>,
    /// Maximum number of Redis connections [default: 10000]
    #[arg(long, env = "RUMOUR_REDIS_MAX_CLIENTS", value_name = "N", value_parser = Trimmed(count::<NonZeroUsize>))]
    pub redis_max_clients: Option<NonZeroUsize>,
    /// Maximum number of Redis connections per client address [default: nine tenths of all]
    #[arg(long, env = "RUMOUR_REDIS_MAX_CLIENTS_PER_ADDRESS", value_name = "N", value_parser = Trimmed(count::<NonZeroUsize>))]
    pub redis_max_clients_per_address: Option<NonZeroUsize>,
    /// Requests per second above which Redis clients are throttled [default: no limit]
    #[arg(long, env = "RUMOUR_REDIS_RATE", value_name = "N", value_parser = Trimmed(count::<NonZeroU32>))]
    pub redis_rate: Option<NonZeroU32>,
    /// Requests per second above which one client address is throttled [default: no limit]
    #[arg(long, env = "RUMOUR_REDIS_RATE_PER_ADDRESS", value_name = "N", value_parser = Trimmed(count::<NonZeroU32>))]
    pub redis_rate_per_address: Option<NonZeroU32>,
    /// Memory for the requests, transactions and unread replies of all Redis clients, besides --max-memory; at least
    /// 1mib, and 0 is no limit [default: a sixteenth of the memory, from 32mib to 512mib]
    #[arg(long, env = "RUMOUR_MAXMEMORY_CLIENTS", value_name = "SIZE", value_parser = Trimmed(size))]
    pub maxmemory_clients: Option<ByteSize>,
    /// Size of one Redis client's transaction, or of the requests that wait until it reads its replies; at least 1mib,
    /// and 0 is no limit [default: half of the default of --maxmemory-clients, or 256mib if that is set]
    #[arg(long, env = "RUMOUR_CLIENT_QUERY_BUFFER_LIMIT", value_name = "SIZE", value_parser = Trimmed(size))]
    pub client_query_buffer_limit: Option<ByteSize>,
    /// How far a client may fall behind, as in Redis: the class normal or pubsub, a hard limit, a soft limit and its
    /// seconds [default: pubsub 32mb 8mb 60]
    #[arg(long, env = "RUMOUR_CLIENT_OUTPUT_BUFFER_LIMIT", value_name = "LIMITS", value_parser = Trimmed(OutputBufferLimit::from_str))]
    pub client_output_buffer_limit: Option<OutputBufferLimit>,
    /// Milliseconds after which a script is aborted; 0 is no limit [default: 5000]
    #[arg(long, env = "RUMOUR_LUA_TIME_LIMIT", value_name = "N", value_parser = Trimmed(milliseconds))]
    pub lua_time_limit: Option<u64>,
    /// Loop iterations and calls after which a script is aborted [default: 50000000]
    #[arg(long, env = "RUMOUR_LUA_STEP_LIMIT", value_name = "N", value_parser = Trimmed(count::<NonZeroU64>))]
    pub lua_step_limit: Option<NonZeroU64>,
    /// Memory at which a script is aborted, at least 4mib [default: a sixteenth of the memory, from 16mib to 64mib]
    #[arg(long, env = "RUMOUR_LUA_MEMORY_LIMIT", value_name = "SIZE", value_parser = Trimmed(size))]
    pub lua_memory_limit: Option<ByteSize>,
    /// Scope of SCAN, KEYS and RANDOMKEY: the whole cluster, or only this node for clients that query each
    /// node separately [default: cluster]
    #[arg(long, env = "RUMOUR_REDIS_KEYS", value_name = "cluster|node", value_parser = Trimmed(EnumValueParser::<RedisKeys>::new()), ignore_case = true)]
    pub redis_keys: Option<RedisKeys>,
    /// Scope of CLIENT LIST, CLIENT KILL and CLIENT UNBLOCK [default: node]
    #[arg(long, env = "RUMOUR_REDIS_CLIENTS", value_name = "cluster|node", value_parser = Trimmed(EnumValueParser::<RedisKeys>::new()), ignore_case = true)]
    pub redis_clients: Option<RedisKeys>,
    /// TCP address at which Sentinel clients find the primary, a port on 127.0.0.1, or "off"; it has the TLS and
    /// limits of the Redis port [default: off]
    #[arg(long, env = "RUMOUR_SENTINEL", value_name = "ADDR", value_parser = Trimmed(String::from_str))]
    pub sentinel: Option<String>,
    /// The master's name that Sentinel clients ask for [default: mymaster]
    #[arg(long, env = "RUMOUR_SENTINEL_MASTER", value_name = "NAME", value_parser = Trimmed(MasterName::from_str))]
    pub sentinel_master: Option<MasterName>,
    /// File with a password for the Sentinel port, which otherwise has the users of the Redis port [default: none]
    #[arg(long, env = "RUMOUR_SENTINEL_PASSWORD_FILE", value_name = "FILE")]
    pub sentinel_password_file: Option<PathBuf>,
    /// Ask for no password at the Sentinel port; anyone who reaches it can then move the primary
    #[arg(long, env = "RUMOUR_SENTINEL_NO_PASSWORD", value_parser = Trimmed(BoolishValueParser::new()))]
    pub sentinel_no_password: bool,
    /// TCP address of the admin port, a port on 127.0.0.1, or "off" [default: 127.0.0.1:7480]
    #[arg(long, env = "RUMOUR_ADMIN", value_name = "ADDR", value_parser = Trimmed(String::from_str))]
    pub admin: Option<String>,
    /// File with full-access admin tokens, one per line [default: the token that `rumour token` prints]
    #[arg(long, env = "RUMOUR_ADMIN_TOKEN_FILE", value_name = "FILE")]
    pub admin_token_file: Option<PathBuf>,
    /// File with read-only admin tokens, one per line; they cannot see cached values
    #[arg(long, env = "RUMOUR_ADMIN_READ_TOKEN_FILE", value_name = "FILE")]
    pub admin_read_token_file: Option<PathBuf>,
    /// Host names that the admin port accepts, in addition to IP addresses and localhost
    #[arg(long, env = "RUMOUR_ADMIN_HOSTS", value_name = "NAME", value_delimiter = ',')]
    pub admin_hosts: Vec<String>,
    /// HTTPS certificate (PEM) for the admin port [default: no TLS]
    #[arg(long, env = "RUMOUR_ADMIN_CERT_FILE", value_name = "FILE")]
    pub admin_cert_file: Option<PathBuf>,
    /// Private key (PEM) for --admin-cert-file
    #[arg(long, env = "RUMOUR_ADMIN_CERT_KEY_FILE", value_name = "FILE")]
    pub admin_cert_key_file: Option<PathBuf>,
    /// Require admin clients to present a certificate from one of these CAs (PEM) [default: not required]
    #[arg(long, env = "RUMOUR_ADMIN_CA_FILE", value_name = "FILE")]
    pub admin_ca_file: Option<PathBuf>,
    /// TCP address, or a port on 127.0.0.1, that serves only /healthz, /readyz and /metrics, without authentication
    /// [default: off]
    #[arg(long, env = "RUMOUR_METRICS", value_name = "ADDR", value_parser = Trimmed(String::from_str))]
    pub metrics: Option<String>,
    /// File with the cluster key from `rumour keygen`; keys on further lines are also accepted from peers
    #[arg(long, env = "RUMOUR_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// This node's certificate (PEM) from your own CA, instead of a cluster key
    #[arg(long, env = "RUMOUR_CERT_FILE", value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// Private key (PEM) for --cert-file
    #[arg(long, env = "RUMOUR_CERT_KEY_FILE", value_name = "FILE")]
    pub cert_key_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying peers
    #[arg(long, env = "RUMOUR_CA_FILE", value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Memory limit for entries, such as 512mb (decimal), 2gib (binary) or 60% of the cgroup or machine; 0 is no
    /// limit; connections and queues use additional memory [default: 60%, or less in a small container]
    #[arg(long, env = "RUMOUR_MAX_MEMORY", value_name = "SIZE", value_parser = Trimmed(size_or_share))]
    pub max_memory: Option<MaxMemory>,
    /// The longest string or element that clients may write, from 1mib to 512mib; the default client buffers
    /// hold at least four such values [default: 8mib]
    #[arg(long, env = "RUMOUR_MAX_VALUE_SIZE", value_name = "SIZE", value_parser = Trimmed(size))]
    pub max_value_size: Option<ByteSize>,
    /// The size to which clients may grow a collection, from 1mib to 4gib [default: 256mib]
    #[arg(long, env = "RUMOUR_MAX_COLLECTION_SIZE", value_name = "SIZE", value_parser = Trimmed(size))]
    pub max_collection_size: Option<ByteSize>,
    /// Eviction policy at the memory limit: noeviction, allkeys-lru, allkeys-lfu or volatile-ttl [default:
    /// allkeys-lfu]
    #[arg(long, env = "RUMOUR_EVICTION", value_name = "POLICY", value_parser = Trimmed(EvictionPolicy::from_str))]
    pub eviction: Option<EvictionPolicy>,
    /// Memory, in addition to --max-memory, for copies of frequently read keys that other nodes own [default:
    /// none, or 32MiB with --weight 0]
    #[arg(long, env = "RUMOUR_NEAR_MEMORY", value_name = "SIZE", value_parser = Trimmed(size))]
    pub near_memory: Option<ByteSize>,
    /// Folder for entries evicted from memory; the node discards its data there at each start [default: none]
    #[arg(long, env = "RUMOUR_DISK", value_name = "FOLDER")]
    pub disk: Option<PathBuf>,
    /// Size limit for --disk, such as 20gb
    #[arg(long, env = "RUMOUR_MAX_DISK", value_name = "SIZE", value_parser = Trimmed(size))]
    pub max_disk: Option<ByteSize>,
    /// Maximum bytes per second written to --disk, averaged over a minute [default: 100mb]
    #[arg(long, env = "RUMOUR_DISK_WRITE_RATE", value_name = "SIZE", value_parser = Trimmed(size))]
    pub disk_write_rate: Option<ByteSize>,
    /// How long a node must be down before other nodes take over its slots, such as 90s or 5m [default: 30s]
    #[arg(long, env = "RUMOUR_REBALANCE_AFTER", value_name = "TIME", value_parser = Trimmed(time))]
    pub rebalance_after: Option<humantime::Duration>,
    /// How long slots that lost a majority of their owners refuse quorum operations before the cluster
    /// accepts the loss of writes, how long tombstones wait for an unreachable member, and how long a start with
    /// the preset waits for silent seeds: 2m or more, or never [default: 5m]
    #[arg(long, env = "RUMOUR_ACCEPT_LOSS_AFTER", value_name = "TIME", value_parser = Trimmed(time_or_never))]
    pub accept_loss_after: Option<Duration>,
    /// How long a stop may hand over slots and writes that the remaining nodes need [default: 25s]
    #[arg(long, env = "RUMOUR_HANDOVER_TIMEOUT", value_name = "TIME", value_parser = Trimmed(time))]
    pub handover_timeout: Option<humantime::Duration>,
    /// Which Redis commands the primary of their keys executes: local for only those that cannot merge, such as
    /// SET NX, pops and scripts, decisions for all writes, or all to behave like one Redis [default: local]
    #[arg(long, env = "RUMOUR_ROUTE", value_name = "ROUTE", value_parser = Trimmed(Route::from_str))]
    pub route: Option<Route>,
    /// Which sides of a network partition execute routed commands: continue for all sides, or majority, which
    /// needs --replicas all [default: continue]
    #[arg(long, env = "RUMOUR_PARTITION", value_name = "MODE", value_parser = Trimmed(Partition::from_str))]
    pub partition: Option<Partition>,
    /// The keyspace notifications to publish, in Redis's letters, such as Ex for expired keys; CONFIG SET at any
    /// node overrides it [default: none]
    #[arg(long, env = "RUMOUR_NOTIFY_KEYSPACE_EVENTS", value_name = "LETTERS", value_parser = Trimmed(KeyspaceEvents::from_str))]
    pub notify_keyspace_events: Option<KeyspaceEvents>,
    /// The longest lease of a lock of the Rust API, from 1s to 1h; a new cluster grants none for that long
    /// [default: 60s]
    #[arg(long, env = "RUMOUR_LEASE_LIMIT", value_name = "TIME", value_parser = Trimmed(time))]
    pub lease_limit: Option<humantime::Duration>,
    /// How many nodes with this cluster key can run at once; with that many members, a new cluster grants locks
    /// of the Rust API at once, and with half or fewer it starts no lock group
    #[arg(long, env = "RUMOUR_MAX_NODES", value_name = "N", value_parser = Trimmed(count::<NonZeroUsize>))]
    pub max_nodes: Option<NonZeroUsize>,
    /// Maximum bytes per second for anti-entropy sync and for filling this node, such as 20mb [default:
    /// 256mb]
    #[arg(long, env = "RUMOUR_SYNC_RATE", value_name = "SIZE", value_parser = Trimmed(size))]
    pub sync_rate: Option<ByteSize>,
    /// Where to store snapshots, from which the cluster recovers after all nodes were down: a folder, or
    /// s3://bucket/prefix [default: none]
    #[arg(long, env = "RUMOUR_SNAPSHOTS", value_name = "PLACE")]
    pub snapshots: Option<String>,
    /// Interval between snapshots, such as 15m; 0s takes them only on request [default: 1h]
    #[arg(long, env = "RUMOUR_SNAPSHOT_EVERY", value_name = "TIME", value_parser = Trimmed(time))]
    pub snapshot_every: Option<humantime::Duration>,
    /// Number of scheduled or requested snapshots to keep; up to the same number of shutdown snapshots is
    /// kept in addition [default: 3]
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEEP", value_name = "N", value_parser = Trimmed(count::<NonZeroUsize>))]
    pub snapshot_keep: Option<NonZeroUsize>,
    /// Also keep every snapshot that is younger than this, such as 24h [default: 0s]
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEEP_FOR", value_name = "TIME", value_parser = Trimmed(time))]
    pub snapshot_keep_for: Option<humantime::Duration>,
    /// File with a key from `rumour keygen` for encrypting snapshots
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEY_FILE", value_name = "FILE")]
    pub snapshot_key_file: Option<PathBuf>,
    /// Whether a snapshot is taken before this node stops [default: true]
    #[arg(long, env = "RUMOUR_SNAPSHOT_AT_STOP", value_name = "true|false", value_parser = Trimmed(BoolishValueParser::new()), hide_possible_values = true)]
    pub snapshot_at_stop: Option<bool>,
    /// After `rumour leave`, wait for SIGTERM instead of exiting; for supervisors that restart exited
    /// processes
    #[arg(long, env = "RUMOUR_STAY_AFTER_LEAVE", value_parser = Trimmed(BoolishValueParser::new()))]
    pub stay_after_leave: bool,
    /// File that `rumour leave` creates. While it exists the node does not start, so a reboot cannot make it a member again
    #[arg(long, env = "RUMOUR_LEFT_FILE", value_name = "FILE")]
    pub left_file: Option<PathBuf>,
    /// Send traces to this OpenTelemetry collector, such as `http://127.0.0.1:4318` [default: none]
    #[arg(long, env = "RUMOUR_OTLP", value_name = "URL", value_parser = Trimmed(String::from_str))]
    pub otlp: Option<String>,
    /// Fraction of Redis commands that start a trace, from 0 to 1 [default: 0.001]
    #[arg(long, env = "RUMOUR_TRACE_SHARE", value_name = "SHARE", value_parser = Trimmed(share))]
    pub trace_share: Option<f64>,
    /// Log level, or a filter such as info,rumour=debug [default: info]
    #[arg(long, env = "RUMOUR_LOG", value_name = "FILTER", value_parser = Trimmed(String::from_str))]
    pub log: Option<String>,
    /// Write log lines as JSON
    #[arg(long, env = "RUMOUR_LOG_JSON", value_parser = Trimmed(BoolishValueParser::new()))]
    pub log_json: bool,
    /// Namespaces, which can be set only in the configuration file
    #[arg(skip)]
    pub namespaces: Vec<NamespaceSettings>,
    /// Sources of the namespaces, which can be set only in the configuration file
    #[arg(skip)]
    pub sources: Vec<SourceTable>,
}

/// The scope of the commands that list keys or clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RedisKeys {
    Cluster,
    Node,
}

fn replicas_help() -> String {
    let default = Replicas::default();
    format!(
        "How many nodes own each key, or \"all\"; use the same value on every node, because the node that \
         founds the cluster decides, until all members ask for \"all\" [default: {default}]"
    )
}

fn weight(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| format!("expected a whole number from 0 to {}", u16::MAX))
}

fn count<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| "expected a whole number of at least 1; omit the setting for its default".to_owned())
}

fn milliseconds(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "expected a number of milliseconds without a unit, such as 5000".to_owned())
}

pub fn size(text: &str) -> Result<ByteSize, String> {
    text.parse()
        .map_err(|_| "expected a number of bytes, or a size with a unit such as 512mb or 2gib".to_owned())
}

fn size_or_share(text: &str) -> Result<MaxMemory, String> {
    let Some(percent) = text.strip_suffix('%') else { return Ok(MaxMemory::Bytes(size(text)?.as_u64())) };
    let percent = percent.trim().parse::<u64>().ok().filter(|percent| (1..=100).contains(percent));
    Ok(MaxMemory::Percent(percent.ok_or("expected a percentage from 1% to 100%")?))
}

/// Parses a duration in any case. If `M` is the only unit in upper case, it could mean minutes or months.
fn time(text: &str) -> Result<humantime::Duration, String> {
    let mut upper_case_units =
        text.split(|c: char| !c.is_alphabetic()).filter(|unit| unit.contains(char::is_uppercase));
    if upper_case_units.next() == Some("M") && upper_case_units.next().is_none() {
        return Err("the unit M is ambiguous: write m for minutes, or months".to_owned());
    }
    text.to_ascii_lowercase().parse().map_err(|error: humantime::DurationError| error.to_string())
}

/// `never` is `Duration::MAX`.
fn time_or_never(text: &str) -> Result<Duration, String> {
    match text.to_ascii_lowercase().as_str() {
        "never" => Ok(Duration::MAX),
        time => humantime::parse_duration(time)
            .map_err(|_| "expected a duration such as 10m or 1h, or never".to_owned()),
    }
}

fn share(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|share| (0.0..=1.0).contains(share))
        .ok_or_else(|| "expected a number from 0 to 1, such as 0.01".to_owned())
}
