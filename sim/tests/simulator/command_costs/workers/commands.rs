//! A sample of every command. Those whose cost is measured come from [`commands`](crate::command_costs::commands).
//!
//! The command `script` is in lower case, because `SCRIPT` stands for a script.

use crate::command_costs::commands::{self as measured, with_growth};
use crate::command_costs::sample::{Growth, Sample};

pub(super) fn samples() -> Vec<Sample> {
    let others = [KEYS, KEYSPACE, MESSAGES, SCRIPTS, CONNECTION, USERS, CLUSTER, SERVER].concat();
    [measured::samples(), measured::slow_samples(), with_growth(&others, Growth::Nothing)].concat()
}

const KEYS: &[&str] = &[
    "SET @victim v KEEPTTL GET",
    "SET @victim v NX",
    "SET @victim v IFEQ old",
    "SET @counter 5 EX 90000 => INCR @counter",
    "INCR @string",
    "HSET @string field v",
    "SET @hash v",
    "RUMOUR.FENCE @string other",
    "RUMOUR.FETCH @string",
    "RUMOUR.RELEASE @string TOKEN 5f3a",
];

const KEYSPACE: &[&str] = &[
    "SET @short v => KEYS @*",
    "SET @short v => SCAN 0 MATCH @* COUNT 10000",
    "SET @short v => RANDOMKEY",
    "SET @short v => DBSIZE",
    "SET @short v => INFO keyspace",
    "SET @short v => FLUSHALL",
    "SET @short v => FLUSHDB",
    "SET @short v => RUMOUR.EXPORT 0",
    "SET @short v => RUMOUR.INVALIDATE PREFIX @sh",
    "SET @short v => RUMOUR.INVALIDATE PATTERN @s*t; EXISTS @short",
    "RUMOUR.SET @short v TAGS 1 @tag => RUMOUR.INVALIDATE TAG @tag",
    "SELECT 1; SET @short v; GET @short; FLUSHDB; GET @short",
    "SWAPDB 0 1",
];

const MESSAGES: &[&str] = &[
    "PUBLISH news v",
    "SPUBLISH news v",
    "SUBSCRIBE news; PING; UNSUBSCRIBE news",
    "PSUBSCRIBE n*; PUNSUBSCRIBE n*",
    "SSUBSCRIBE news; SUNSUBSCRIBE news",
    "UNSUBSCRIBE",
    "PUNSUBSCRIBE",
    "SUNSUBSCRIBE",
    "PUBSUB CHANNELS",
    "PUBSUB NUMPAT",
    "PUBSUB NUMSUB news",
    "PUBSUB SHARDCHANNELS",
    "PUBSUB SHARDNUMSUB news",
];

/// A sample that removes the script or the library loads it again.
const SCRIPTS: &[&str] = &[
    "script EXISTS SHA",
    "script FLUSH; script EXISTS SHA; script LOAD SCRIPT",
    "script KILL",
    "script LOAD SCRIPT",
    "FUNCTION DELETE samples; FCALL length 1 @hash; FUNCTION LOAD LIBRARY",
    "FUNCTION DUMP",
    "FUNCTION FLUSH; FUNCTION LIST; FUNCTION LOAD LIBRARY",
    "FUNCTION KILL",
    "FUNCTION LIST",
    "FUNCTION LOAD REPLACE LIBRARY",
    "FUNCTION RESTORE PAYLOAD",
    "FUNCTION STATS",
];

const CONNECTION: &[&str] = &[
    "AUTH password",
    "CLIENT CACHING YES",
    "CLIENT GETNAME",
    "CLIENT GETREDIR",
    "CLIENT ID",
    "CLIENT INFO",
    "CLIENT KILL ID 999999",
    "CLIENT LIST",
    "CLIENT NO-EVICT ON",
    "CLIENT NO-TOUCH ON",
    "CLIENT REPLY SKIP; SET @short v; GET @short",
    "CLIENT SETINFO LIB-NAME walk",
    "CLIENT SETNAME walk",
    "CLIENT TRACKING ON",
    "CLIENT TRACKINGINFO",
    "CLIENT UNBLOCK 999999",
    "DISCARD; MULTI; SET @victim v; DISCARD",
    "ECHO v",
    "EXEC",
    "HELLO 3",
    "PING",
    "QUIT",
    "RESET",
    "RUMOUR.CONSISTENCY READ QUORUM WRITE ALL; APPEND @victim v; GET @victim",
    "RUMOUR.ROUTE ALL; APPEND @victim v; GET @victim",
    "RUMOUR.ROUTE LOCAL; APPEND @victim v; GET @victim",
    "UNWATCH",
    "WAIT 1 100",
    "WAITAOF 0 0 100",
    "WATCH @victim; SET @victim v; MULTI; SET @victim w; EXEC",
];

const USERS: &[&str] = &[
    "ACL CAT",
    "ACL DELUSER nobody",
    "ACL GENPASS",
    "ACL GETUSER default",
    "ACL LIST",
    "ACL LOAD",
    "ACL LOG",
    "ACL SAVE",
    "ACL SETUSER guest on; ACL DELUSER guest",
    "ACL USERS",
    "ACL WHOAMI",
];

const CLUSTER: &[&str] = &[
    "ASKING",
    "CLUSTER COUNTKEYSINSLOT 0",
    "CLUSTER GETKEYSINSLOT 0 1",
    "CLUSTER INFO",
    "CLUSTER KEYSLOT key",
    "CLUSTER LINKS",
    "CLUSTER MYID",
    "CLUSTER MYSHARDID",
    "CLUSTER NODES",
    "CLUSTER SHARDS",
    "CLUSTER SLOTS",
    "READONLY",
    "READWRITE",
];

const SERVER: &[&str] = &[
    "BGSAVE",
    "COMMAND COUNT",
    "COMMAND DOCS get",
    "COMMAND GETKEYS GET key",
    "COMMAND INFO get",
    "COMMAND LIST FILTERBY PATTERN get*",
    "CONFIG GET maxmemory*",
    "CONFIG RESETSTAT",
    "CONFIG SET slowlog-max-len 128",
    "INFO",
    "LASTSAVE",
    "LATENCY HISTOGRAM get",
    "LATENCY LATEST",
    "MODULE LIST",
    "MONITOR",
    "ROLE",
    "RUMOUR.NAMESPACE DEL absent",
    "RUMOUR.NAMESPACE LIST",
    "RUMOUR.NAMESPACE SET own own: ttl 25h; RUMOUR.NAMESPACE LIST; RUMOUR.NAMESPACE DEL own",
    "SAVE",
    "SHUTDOWN NOSAVE",
    "SHUTDOWN SAVE",
    "SLOWLOG GET 0",
    "SLOWLOG LEN",
    "SLOWLOG RESET",
    "TIME",
];
