//! What can be typed.

use std::num::{NonZeroU16, NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::BoolishValueParser;
use clap::{Args, Parser, Subcommand, ValueEnum};
use rumour::internals::memory_limit_bytes;
use rumour::membership::RedisAddr;
use rumour::placement::Replicas;
use rumour::{EvictionPolicy, NodeId};

use super::bench::BenchArgs;
use super::client_tls::ClientCertificate;
use super::import::ImportArgs;

/// A peer-to-peer cache: peers take writes everywhere and end up equal.
#[derive(Debug, Parser)]
#[command(name = "rumour", version, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a cluster key; every node of a cluster is given the same one
    Keygen(KeygenArgs),
    /// Run a node until it is told to stop (Ctrl-C or SIGTERM)
    Run(Box<RunArgs>),
    /// Run a cluster of several nodes in this process, on loopback, with a key of its own
    Demo(DemoArgs),
    /// Ask a running node how it and its cluster are
    Status(AskArgs),
    /// Watch the whole cluster in this terminal; into a pipe it is printed once
    Top(AskArgs),
    /// End with 0 if a node answers, and else with 1: for containers and scripts
    Health {
        /// Only if it serves as a member of its cluster
        #[arg(long)]
        ready: bool,
        #[command(flatten)]
        door: AdminArgs,
    },
    /// Ask a running node who the members of its cluster are, and what each of them takes
    Members(AskArgs),
    /// Ask a running node which members own which slots of the key space
    Slots(AskArgs),
    /// Have a running node hand its slots over to the others and leave its cluster for good
    Leave(AskArgs),
    /// Have a node keep its slots while it is away for some time, so that no data moves
    Maintenance(MaintenanceArgs),
    /// Ask a running node which configurations its cluster went through: who belonged to it when
    ConfigHistory(AskArgs),
    /// Have the cluster forget a member that is down and will not come back
    Forget(ForgetArgs),
    /// Ask a running node what has happened in its cluster lately
    Events(EventsArgs),
    /// Ask a running node which concurrent writes lost
    Conflicts(ConflictsArgs),
    /// Take, list, check or restore snapshots of the whole cluster
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Write the keys of an RDB file of Redis or Valkey to a running node
    Import(ImportArgs),
    /// Measure throughput and latency of a cluster, or of any other Redis address
    Bench(BenchArgs),
    /// Write what a node knows of itself and its cluster to a file, without secrets, keys or values
    Debug(DebugArgs),
    /// Check or print the settings that `run` would have
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print a script that has a shell complete these commands
    Completions { shell: clap_complete::Shell },
    /// Write manual pages to a folder
    Man { folder: PathBuf },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Read the settings and every file that they name, and start nothing
    Check(Box<RunArgs>),
    /// Print every setting, and where it is from
    Print {
        #[command(flatten)]
        run: Box<RunArgs>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a JSON Schema of the configuration file, for editors
    Schema,
}

#[derive(Debug, Args)]
pub(crate) struct KeygenArgs {
    /// Write the key to this new file, readable by its owner alone, instead of to standard output
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Make a key that can take the place of the one in this file while the cluster runs
    #[arg(long, value_name = "FILE")]
    pub(crate) after: Option<PathBuf>,
}

/// Flags override the environment, which overrides the configuration file, which overrides the defaults.
#[derive(Debug, Default, Args)]
pub(crate) struct RunArgs {
    /// Configuration file; its keys are named like these flags, with underscores [default: ./rumour.toml if there is one]
    #[arg(long, env = "RUMOUR_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// This node's stable name: lower-case letters, digits, '-' and '.'
    #[arg(long, env = "RUMOUR_NAME")]
    pub(crate) name: Option<String>,
    /// The cluster's name [default: rumour]
    #[arg(long, env = "RUMOUR_CLUSTER")]
    pub(crate) cluster: Option<String>,
    /// UDP address for peers [default: 0.0.0.0:7400]
    #[arg(long, env = "RUMOUR_LISTEN", value_name = "ADDR")]
    pub(crate) listen: Option<String>,
    /// Address that peers reach this node at, if it is not the listen address
    #[arg(long, env = "RUMOUR_ADVERTISE", value_name = "ADDR")]
    pub(crate) advertise: Option<String>,
    /// A peer to begin with; may be given several times
    #[arg(long = "seed", env = "RUMOUR_SEEDS", value_name = "ADDR", value_delimiter = ',')]
    pub(crate) seeds: Vec<String>,
    /// For nodes that all start with the same seeds: found the cluster once so many are there; more than half of them
    #[arg(long, env = "RUMOUR_BOOTSTRAP_EXPECT", value_name = "NODES")]
    pub(crate) bootstrap_expect: Option<NonZeroUsize>,
    #[arg(long, env = "RUMOUR_REPLICAS", value_name = "N|all", help = replicas_help())]
    pub(crate) replicas: Option<Replicas>,
    /// This node's failure domain, such as a rack or a data centre: the owners of a key are in different zones if there are
    /// enough
    #[arg(long, env = "RUMOUR_ZONE")]
    pub(crate) zone: Option<String>,
    /// How much this node takes beside others: one of weight 2 owns twice as much as one of weight 1 [default: 1]
    #[arg(long, env = "RUMOUR_WEIGHT", value_name = "N", value_parser = weight)]
    pub(crate) weight: Option<NonZeroU16>,
    /// TCP address for Redis clients, or "off" [default: 127.0.0.1:6379]
    #[arg(long, env = "RUMOUR_REDIS", value_name = "ADDR")]
    pub(crate) redis: Option<String>,
    /// Where Redis clients reach this node, if not at that address; cluster-aware clients learn it from any node
    #[arg(long, env = "RUMOUR_REDIS_ADVERTISE", value_name = "ADDR")]
    pub(crate) redis_advertise: Option<RedisAddr>,
    /// File with the password that Redis clients must give [default: none]
    #[arg(long, env = "RUMOUR_REDIS_PASSWORD_FILE", value_name = "FILE")]
    pub(crate) redis_password_file: Option<PathBuf>,
    /// File with users and their permissions, in the ACL syntax of Redis, instead of one password
    #[arg(long, env = "RUMOUR_REDIS_USERS_FILE", value_name = "FILE")]
    pub(crate) redis_users_file: Option<PathBuf>,
    /// Certificate (PEM) with which Redis clients are served by TLS [default: no TLS]
    #[arg(long, env = "RUMOUR_REDIS_CERT_FILE", value_name = "FILE")]
    pub(crate) redis_cert_file: Option<PathBuf>,
    /// Private key (PEM) of that certificate
    #[arg(long, env = "RUMOUR_REDIS_CERT_KEY_FILE", value_name = "FILE")]
    pub(crate) redis_cert_key_file: Option<PathBuf>,
    /// Authorities (PEM) of which Redis clients must show a certificate [default: they need none]
    #[arg(long, env = "RUMOUR_REDIS_CA_FILE", value_name = "FILE")]
    pub(crate) redis_ca_file: Option<PathBuf>,
    /// Redis connections at a time [default: 10000]
    #[arg(long, env = "RUMOUR_REDIS_MAX_CLIENTS", value_name = "N")]
    pub(crate) redis_max_clients: Option<NonZeroUsize>,
    /// The same of one address [default: nine tenths of all]
    #[arg(long, env = "RUMOUR_REDIS_MAX_CLIENTS_PER_ADDRESS", value_name = "N")]
    pub(crate) redis_max_clients_per_address: Option<NonZeroUsize>,
    /// Requests a second, beyond which Redis clients are slowed down [default: no limit]
    #[arg(long, env = "RUMOUR_REDIS_RATE", value_name = "N")]
    pub(crate) redis_rate: Option<NonZeroU32>,
    /// The same of one address [default: no limit]
    #[arg(long, env = "RUMOUR_REDIS_RATE_PER_ADDRESS", value_name = "N")]
    pub(crate) redis_rate_per_address: Option<NonZeroU32>,
    /// What SCAN, KEYS and RANDOMKEY tell of: the keys of the cluster, or those of this node for clients that ask each node by itself
    /// [default: cluster]
    #[arg(long, env = "RUMOUR_REDIS_KEYS", value_name = "cluster|node")]
    pub(crate) redis_keys: Option<RedisKeys>,
    /// TCP address of the admin door, or "off" [default: 127.0.0.1:7480]
    #[arg(long, env = "RUMOUR_ADMIN", value_name = "ADDR")]
    pub(crate) admin: Option<String>,
    /// File with the token that may do everything at the admin door; several: one a line [default: none is asked for]
    #[arg(long, env = "RUMOUR_ADMIN_TOKEN_FILE", value_name = "FILE")]
    pub(crate) admin_token_file: Option<PathBuf>,
    /// The same for looking only, at all but values
    #[arg(long, env = "RUMOUR_ADMIN_READ_TOKEN_FILE", value_name = "FILE")]
    pub(crate) admin_read_token_file: Option<PathBuf>,
    /// The names under which the admin door answers, besides addresses and localhost
    #[arg(long, env = "RUMOUR_ADMIN_HOSTS", value_name = "NAME", value_delimiter = ',')]
    pub(crate) admin_hosts: Vec<String>,
    /// Certificate (PEM) with which the admin door speaks HTTPS [default: no TLS]
    #[arg(long, env = "RUMOUR_ADMIN_CERT_FILE", value_name = "FILE")]
    pub(crate) admin_cert_file: Option<PathBuf>,
    /// Private key (PEM) of that certificate
    #[arg(long, env = "RUMOUR_ADMIN_CERT_KEY_FILE", value_name = "FILE")]
    pub(crate) admin_cert_key_file: Option<PathBuf>,
    /// Authorities (PEM) of which its clients must show a certificate [default: they need none]
    #[arg(long, env = "RUMOUR_ADMIN_CA_FILE", value_name = "FILE")]
    pub(crate) admin_ca_file: Option<PathBuf>,
    /// TCP address at which anybody gets /healthz, /readyz and /metrics, and nothing else [default: off]
    #[arg(long, env = "RUMOUR_METRICS", value_name = "ADDR")]
    pub(crate) metrics: Option<String>,
    /// File with the cluster key, as `rumour keygen` makes it; peers may also have a key in a further line
    #[arg(long, env = "RUMOUR_KEY_FILE", value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// Certificate (PEM) of this node from an authority of your own, instead of a cluster key
    #[arg(long, env = "RUMOUR_CERT_FILE", value_name = "FILE")]
    pub(crate) cert_file: Option<PathBuf>,
    /// Private key (PEM) of that certificate
    #[arg(long, env = "RUMOUR_CERT_KEY_FILE", value_name = "FILE")]
    pub(crate) cert_key_file: Option<PathBuf>,
    /// Authorities (PEM) that peers' certificates must come from
    #[arg(long, env = "RUMOUR_CA_FILE", value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// The most memory that entries may take, such as 512mb (decimal), 2gib (binary) or 60% of the cgroup or machine; what connections and queues need comes on top
    /// [default: no limit]
    #[arg(long, env = "RUMOUR_MAX_MEMORY", value_name = "SIZE", value_parser = size_or_share)]
    pub(crate) max_memory: Option<ByteSize>,
    /// What goes when that is used up: noeviction, allkeys-lru, allkeys-lfu or volatile-ttl [default: allkeys-lfu]
    #[arg(long, env = "RUMOUR_EVICTION", value_name = "POLICY")]
    pub(crate) eviction: Option<EvictionPolicy>,
    /// Memory on top of that for copies of keys that others own and that are read here often [default: none]
    #[arg(long, env = "RUMOUR_NEAR_MEMORY", value_name = "SIZE", value_parser = size)]
    pub(crate) near_memory: Option<ByteSize>,
    /// Folder for what memory evicts; what the node has there is dropped at each start [default: none]
    #[arg(long, env = "RUMOUR_DISK", value_name = "FOLDER")]
    pub(crate) disk: Option<PathBuf>,
    /// The most that it may take, such as 20gb
    #[arg(long, env = "RUMOUR_MAX_DISK", value_name = "SIZE", value_parser = size)]
    pub(crate) max_disk: Option<ByteSize>,
    /// The most that is written there in a second, on the average of a minute [default: 100mb]
    #[arg(long, env = "RUMOUR_DISK_WRITE_RATE", value_name = "SIZE", value_parser = size)]
    pub(crate) disk_write_rate: Option<ByteSize>,
    /// How long a node is down before others take over what it owns, such as 90s or 5m [default: 30s]
    #[arg(long, env = "RUMOUR_REBALANCE_AFTER", value_name = "TIME")]
    pub(crate) rebalance_after: Option<humantime::Duration>,
    /// The most that sync and filling this node may take in a second, such as 20mb [default: 256mb]
    #[arg(long, env = "RUMOUR_SYNC_RATE", value_name = "SIZE", value_parser = size)]
    pub(crate) sync_rate: Option<ByteSize>,
    /// Where snapshots go, from which the cluster starts after all nodes were down: a folder, or s3://bucket/prefix [default: none]
    #[arg(long, env = "RUMOUR_SNAPSHOTS", value_name = "PLACE")]
    pub(crate) snapshots: Option<String>,
    /// Time between two snapshots, such as 15m; 0s: only when asked for [default: 1h]
    #[arg(long, env = "RUMOUR_SNAPSHOT_EVERY", value_name = "TIME")]
    pub(crate) snapshot_every: Option<humantime::Duration>,
    /// How many snapshots are kept [default: 3]
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEEP", value_name = "N")]
    pub(crate) snapshot_keep: Option<NonZeroUsize>,
    /// File with a key, as `rumour keygen` makes it, to encrypt snapshots with
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEY_FILE", value_name = "FILE")]
    pub(crate) snapshot_key_file: Option<PathBuf>,
    /// Whether a snapshot is taken before this node stops [default: true]
    #[arg(long, env = "RUMOUR_SNAPSHOT_AT_STOP", value_name = "true|false", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) snapshot_at_stop: Option<bool>,
    /// After `rumour leave`, wait for SIGTERM instead of ending: for where an ended process is started again
    #[arg(long, env = "RUMOUR_STAY_AFTER_LEAVE", value_parser = BoolishValueParser::new())]
    pub(crate) stay_after_leave: bool,
    /// Send traces to this collector of OpenTelemetry, such as `http://127.0.0.1:4318` [default: none]
    #[arg(long, env = "RUMOUR_OTLP", value_name = "URL")]
    pub(crate) otlp: Option<String>,
    /// The share of Redis commands that begin a trace, from 0 to 1 [default: 0.001]
    #[arg(long, env = "RUMOUR_TRACE_SHARE", value_name = "SHARE", value_parser = share)]
    pub(crate) trace_share: Option<f64>,
    /// What is logged: a level, or a filter such as info,rumour=debug [default: info]
    #[arg(long, env = "RUMOUR_LOG", value_name = "FILTER")]
    pub(crate) log: Option<String>,
    /// Write log lines as JSON
    #[arg(long, env = "RUMOUR_LOG_JSON", value_parser = BoolishValueParser::new())]
    pub(crate) log_json: bool,
    /// Namespaces; only the configuration file has them
    #[arg(skip)]
    pub(crate) namespaces: Vec<rumour::NamespaceSettings>,
    /// And their sources
    #[arg(skip)]
    pub(crate) sources: Vec<super::sources::SourceTable>,
}

/// Whose keys a node tells of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RedisKeys {
    Cluster,
    Node,
}

fn replicas_help() -> String {
    let default = Replicas::default();
    format!(
        "How many nodes own each key, or \"all\"; give every node the same, as the one that founds the cluster decides [default: {default}]"
    )
}

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub(crate) nodes: u16,
    /// Node i, counted from 0, has its peer port at this plus 10 i, Redis one above and admin two above
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1024..))]
    pub(crate) base_port: u16,
}

/// Whom to ask.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    /// The node's admin door
    #[arg(long, env = "RUMOUR_ADMIN_URL", default_value = "http://127.0.0.1:7480", value_name = "URL")]
    pub(crate) admin: String,
    /// File with a token, if it asks for one
    #[arg(long, env = "RUMOUR_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Authorities (PEM) that its certificate comes from [default: those of the system]
    #[arg(long, env = "RUMOUR_ADMIN_TRUST_FILE", value_name = "FILE")]
    pub(crate) admin_ca_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) client: ClientCertificate,
}

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    /// For how long from now on, such as 15m, and a day at most; "off" ends it
    #[arg(value_parser = time_or_off)]
    pub(crate) time: Duration,
    /// The member [default: the one that is asked]
    #[arg(long)]
    pub(crate) node: Option<NodeId>,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DebugArgs {
    /// The new file
    #[arg(long, default_value = "rumour-debug.json", value_name = "FILE")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) door: AdminArgs,
}

/// Whom to ask, and how to print the answer.
#[derive(Debug, Args)]
pub(crate) struct AskArgs {
    #[command(flatten)]
    pub(crate) door: AdminArgs,
    /// Print JSON; what is followed comes as one object a line
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub(crate) ask: AskArgs,
    /// Print what happens from now on, conflicts included, until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// The member's name; any other member may be asked
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ConflictsArgs {
    #[command(flatten)]
    pub(crate) ask: AskArgs,
    /// Print each conflict as it happens, with both values, until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Have a running cluster take a snapshot
    Create(AskArgs),
    /// List the snapshots in a folder or a bucket; needs no node
    List(ArchiveArgs),
    /// Read all of a snapshot to see that it is whole; needs no node
    Check {
        /// Its number [default: the latest]
        number: Option<u64>,
        #[command(flatten)]
        archive: ArchiveArgs,
    },
    /// Write keys of a snapshot anew into a running cluster, or have nodes that wait for other members found the cluster without them
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ArchiveArgs {
    /// Where they lie: a folder, or s3://bucket/prefix [default: as in the configuration file]
    #[arg(long, env = "RUMOUR_SNAPSHOTS", value_name = "PLACE")]
    pub(crate) snapshots: Option<String>,
    /// File with the key that they were encrypted with
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEY_FILE", value_name = "FILE")]
    pub(crate) snapshot_key_file: Option<PathBuf>,
    /// Configuration file of a node [default: ./rumour.toml if there is one]
    #[arg(long, env = "RUMOUR_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The snapshot's number [default: the latest]
    pub(crate) number: Option<u64>,
    /// Only keys that begin like this
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Replace keys that are there
    #[arg(long)]
    pub(crate) overwrite: bool,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

pub(super) fn size(text: &str) -> Result<ByteSize, String> {
    text.parse().map_err(|_| "give a number of bytes, or one with a unit such as 512mb or 2gib".to_owned())
}

fn weight(text: &str) -> Result<NonZeroU16, String> {
    text.parse().map_err(|_| format!("give a whole number from 1 to {}", u16::MAX))
}

fn size_or_share(text: &str) -> Result<ByteSize, String> {
    let Some(percent) = text.trim().strip_suffix('%') else { return size(text) };
    let percent = percent.trim().parse::<u64>().ok().filter(|percent| (1..=100).contains(percent));
    let all = memory_limit_bytes()
        .ok_or("this system does not tell how much memory there is: give a size such as 512mb")?;
    Ok(ByteSize(all / 100 * percent.ok_or("give a share from 1% to 100%")?))
}

fn time_or_off(text: &str) -> Result<Duration, String> {
    match text.to_ascii_lowercase().as_str() {
        "off" => Ok(Duration::ZERO),
        time => {
            humantime::parse_duration(time).map_err(|_| "give a time such as 15m or 2h, or off".to_owned())
        }
    }
}

fn share(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|share| (0.0..=1.0).contains(share))
        .ok_or_else(|| "give a number from 0 to 1, such as 0.01".to_owned())
}
