//! The Redis commands that are not in the command table, each with the reason and any alternative.

/// Commands that are missing for the same reason.
pub(super) struct Unsupported {
    /// The names in lower case, separated by spaces. A subcommand is written as `container|name`, and `json.*`
    /// stands for all commands of a module.
    pub(super) names: &'static str,
    pub(super) reason: &'static str,
}

const fn row(names: &'static str, reason: &'static str) -> Unsupported {
    Unsupported { names, reason }
}

pub(super) static UNSUPPORTED: &[Unsupported] = &[
    row("xackdel", "use XACK and XDEL, in a transaction if necessary"),
    row("xdelex", "use XDEL, which leaves pending entries to XACK"),
    row("xnack", "another consumer takes a pending entry over with XCLAIM or XAUTOCLAIM"),
    row("xcfgset xidmprecord", "streams do not detect repeated entries; give XADD an explicit ID"),
    row("increx", "use INCRBY and EXPIRE in a transaction, or CL.THROTTLE"),
    row("hotkeys", "there is no report of hot keys; use OBJECT FREQ under allkeys-lfu"),
    row(
        "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext \
         arop arring arscan arseek arset",
        "there are no arrays; use a list or a hash",
    ),
    row("script|debug", "there is no Lua debugger; use redis.log"),
    row("script|show", "sources are not returned to clients; use SCRIPT EXISTS"),
    #[cfg(not(feature = "scripts"))]
    row(
        "eval eval_ro evalsha evalsha_ro fcall fcall_ro function script",
        if cfg!(feature = "binary") {
            "this node was built without the scripts feature; use the full server, as in `cargo run -- demo`"
        } else {
            "this node was built without the scripts feature"
        },
    ),
    row("digest", "conditions compare values and not digests; use IFEQ or IFNE"),
    row("clusterscan", "SCAN already covers the whole cluster"),
    row("sflush cluster|flushslot", "slots cannot be flushed separately; use FLUSHDB or RUMOUR.INVALIDATE"),
    row("pfdebug pfselftest", "it tests the internals of the HyperLogLog in Redis"),
    row(
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
        "there are no vector sets",
    ),
    row(
        "migrate restore-asking",
        "keys move between nodes automatically; use DUMP and RESTORE for another server",
    ),
    row(
        "psync replconf replicaof slaveof sync client|import-source",
        "nodes replicate only among themselves; copy data from Redis with rumour import",
    ),
    row(
        "failover cluster|failover",
        "primaries are chosen automatically, and a node that stops hands over first",
    ),
    row(
        "cluster|replicas cluster|replicate cluster|slaves",
        "every node accepts writes; see CLUSTER SHARDS for the owners",
    ),
    row(
        "cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|cancelslotmigrations \
         cluster|delslots cluster|delslotsrange cluster|flushslots cluster|getslotmigrations cluster|migrateslots \
         cluster|migration cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|syncslots trimslots",
        "slots are assigned and moved automatically",
    ),
    row("sentinel", "only the Sentinel port serves it; start the node with --sentinel"),
    row("sentinel|simulate-failure", "failures are not simulated; use SENTINEL FAILOVER, or stop a node"),
    row(
        "sentinel|config sentinel|flushconfig sentinel|monitor sentinel|remove sentinel|reset sentinel|set",
        "the only master is this cluster; name it with --sentinel-master",
    ),
    row(
        "sentinel|debug sentinel|info-cache sentinel|is-master-down-by-addr \
         sentinel|is-primary-down-by-addr sentinel|pending-scripts",
        "it concerns the internals of Sentinel; use rumour members",
    ),
    row("cluster|meet", "a node joins through its seeds; start it with --seed"),
    row(
        "cluster|forget cluster|reset",
        "members are removed through the admin port; use rumour leave or rumour forget",
    ),
    row("cluster|count-failure-reports", "nodes do not exchange failure reports; use rumour members"),
    row("cluster|slot-stats", "there are no statistics per slot; use CLUSTER COUNTKEYSINSLOT"),
    row("bgrewriteaof", "there is no append-only file; use BGSAVE for a snapshot"),
    row("config|rewrite", "a node never writes its configuration file; edit the file instead"),
    row("acl|dryrun", "permissions are checked only for real requests; see ACL GETUSER and ACL LOG"),
    row("client|pause client|unpause", "failover is automatic and needs no pause"),
    row("client|capa", "clients are never redirected, so there is no capability to announce"),
    row("command|getkeysandflags", "commands have no key specifications; use COMMAND GETKEYS"),
    row("commandlog", "only slow commands are logged; use SLOWLOG"),
    row(
        "latency|doctor latency|graph latency|history latency|reset",
        "latency events are not recorded; use LATENCY HISTOGRAM or SLOWLOG",
    ),
    row(
        "memory|doctor memory|malloc-stats memory|purge memory|stats",
        "it concerns the allocator of Redis; use INFO memory or MEMORY USAGE",
    ),
    row("debug", "it exposes the internals of Redis; use INFO, OBJECT or rumour status"),
    row("lolwut", "there is no artwork; INFO server shows the version"),
    row("module|load module|loadex module|unload", "modules cannot be loaded; CL.THROTTLE is built in"),
    row("json.*", "there is no JSON module; store documents as strings or hashes"),
    row("ft.*", "there is no search module; keep indexes in sets or sorted sets"),
    row("ts.*", "there is no time series module; use sorted sets or streams"),
    row("bf.* cf.*", "there are no Bloom or cuckoo filters; use sets or bitmaps"),
    row("cms.* tdigest.* topk.*", "the only sketch is HyperLogLog; use sorted sets for exact counts"),
];

/// Returns why a command, or a subcommand written as `container|name`, is not supported. Returns `None` for a name
/// that Redis does not know either.
pub(crate) fn unsupported_reason(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let is_named =
        |listed: &str| listed.strip_suffix('*').map_or(listed == name, |module| name.starts_with(module));
    UNSUPPORTED.iter().find(|row| row.names.split(' ').any(is_named)).map(|row| row.reason)
}
