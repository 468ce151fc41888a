//! A sample of each command with keys, or the reason why it has none. [`Sample`] explains the notation.

use super::coverage::Exception;
use super::sample::{Growth, Sample};

pub(super) const EXCEPTIONS: &[Exception] = &[
    Exception { names: &["spublish", "ssubscribe", "sunsubscribe"], reason: "shard channels are not keys" },
    Exception { names: &["rumour.fence"], reason: "strong keys live in the lock group, and have no owners" },
    Exception {
        names: &["rumour.fetch", "rumour.release"],
        reason: "loads return whole values, and a copy is their purpose",
    },
];

/// The eviction policy decides which of `OBJECT FREQ` and `OBJECT IDLETIME` gets this error.
pub(super) const EXPECTED_ERROR: &str = "not tracked";
/// The argument that samples call `SCRIPT`. `SHA` is its hash, and `PAYLOAD` is the dump of a short string.
pub(super) const SCRIPT: &str = "return redis.call('HLEN', KEYS[1])";
pub(super) const LIBRARY: &str = "#!lua name=samples
    local function length(keys) return redis.call('HLEN', keys[1]) end
    redis.register_function{function_name = 'length', callback = length, flags = {'no-writes'}}";

pub(super) fn samples() -> Vec<Sample> {
    let constant = [
        KEYS,
        STRINGS,
        STRING_EDITS,
        COUNTERS,
        HASHES,
        SETS,
        SORTED_SETS,
        GEO,
        LISTS,
        STREAMS,
        HYPERLOGLOGS,
        SCRIPTS_AND_TRANSACTIONS,
    ];
    [
        with_growth(&constant.concat(), Growth::Nothing),
        with_growth(SCANS, Growth::Reply),
        with_growth(WHOLE_REPLIES, Growth::Reply),
        with_growth(WHOLE_CHANGES, Growth::Change),
    ]
    .concat()
}

/// Returns the samples that build a large collection in each run. Their commands also have quicker samples.
pub(super) fn slow_samples() -> Vec<Sample> {
    [with_growth(COLLECTION_CHANGES, Growth::Change), with_growth(COLLECTION_DELETES, Growth::Nothing)]
        .concat()
}

/// Returns a few reads and updates, for the settings that are not combined with all commands.
pub(super) fn basic_samples() -> Vec<Sample> {
    with_growth(
        &["HGET @hash m00050", "HSET @hash new# v", "HLEN @hash", "HINCRBY @hash count 1"],
        Growth::Nothing,
    )
}

pub(super) fn with_growth(texts: &[&'static str], growth: Growth) -> Vec<Sample> {
    texts.iter().map(|text| Sample { text, call: None, growth }).collect()
}

const KEYS: &[&str] = &[
    "DEL @victim",
    "UNLINK @victim",
    "EXISTS @hash @set",
    "TOUCH @hash @set",
    "TYPE @hash",
    "EXPIRE @hash 90000",
    "EXPIREAT @set 9000000000",
    "PEXPIRE @zset 90000000",
    "PEXPIREAT @list 9000000000000",
    "EXPIRETIME @hash",
    "PEXPIRETIME @hash",
    "TTL @hash",
    "PTTL @hash",
    "EXPIRE @hash 90000 => PERSIST @hash",
    "COPY @hash @set",
    "RENAMENX @hash @set",
    "SET @short v => RENAME @short @victim",
    "RESTORE @victim 0 PAYLOAD REPLACE",
    "SORT @list BY nosort LIMIT 0 2 STORE @sorted",
    "SORT_RO @list BY nosort LIMIT 0 2",
    "MEMORY USAGE @hash",
    "OBJECT ENCODING @hash",
    "OBJECT FREQ @hash",
    "OBJECT IDLETIME @hash",
    "OBJECT REFCOUNT @hash",
];

const STRINGS: &[&str] = &[
    "SET @victim v",
    "SET @victim v XX",
    "SETEX @victim 90000 v",
    "PSETEX @victim 90000000 v",
    "MSET @victim v @short v",
    "MSETEX 2 @victim v @short v EX 90000",
    "RUMOUR.SET @victim v TAGS 1 tag",
    "RUMOUR.TAGS @string tag",
    "SETNX @string v",
    "MSETNX @string v @short v",
    "DELEX @victim IFNE v",
    "DELIFEQ @string v",
    "STRLEN @string",
    "GETRANGE @string 0 9",
    "SUBSTR @string 0 9",
    "SET @short v => LCS @string @short LEN",
    "GETBIT @string 9",
    "BITCOUNT @string 0 9",
    "BITPOS @string 1",
    "BITFIELD_RO @string GET u8 0",
];

/// These keys cannot be large.
const COUNTERS: &[&str] = &[
    "INCR @counter",
    "DECR @counter",
    "INCRBY @counter 2",
    "DECRBY @counter 2",
    "INCRBYFLOAT @float 0.5",
    "CL.THROTTLE @throttle 100 100 60",
];

const HASHES: &[&str] = &[
    "HSET @hash new# v",
    "HMSET @hash new# v",
    "HSETNX @hash new# v",
    "HSETEX @hash EX 90000 FIELDS 1 new# v",
    "HINCRBY @hash count 1",
    "HINCRBYFLOAT @hash float 0.5",
    "HSET @hash new# v => HDEL @hash new#",
    "HSET @hash new# v => HGETDEL @hash FIELDS 1 new#",
    "HGET @hash m00050",
    "HMGET @hash m00050 m00051",
    "HGETEX @hash EX 90000 FIELDS 1 m00050",
    "HEXISTS @hash m00050",
    "HSTRLEN @hash m00050",
    "HLEN @hash",
    "HRANDFIELD @hash 2",
    "HEXPIRE @hash 90000 FIELDS 1 m00050",
    "HEXPIREAT @hash 9000000000 FIELDS 1 m00050",
    "HPEXPIRE @hash 90000000 FIELDS 1 m00050",
    "HPEXPIREAT @hash 9000000000000 FIELDS 1 m00050",
    "HEXPIRETIME @hash FIELDS 1 m00050",
    "HPEXPIRETIME @hash FIELDS 1 m00050",
    "HTTL @hash FIELDS 1 m00050",
    "HPTTL @hash FIELDS 1 m00050",
    "HEXPIRE @hash 90000 FIELDS 1 m00050 => HPERSIST @hash FIELDS 1 m00050",
];

const SETS: &[&str] = &[
    "SADD @set new#",
    "SADD @set new# => SREM @set new#",
    "SADD @set new# => SMOVE @set @moved new#",
    "SPOP @set",
    "SCARD @set",
    "SISMEMBER @set m00050",
    "SMISMEMBER @set m00050 m00051",
    "SRANDMEMBER @set 2",
    "SADD @few m00050 other => SDIFF @few @set",
    "SADD @few m00050 other => SDIFFSTORE @result @few @set",
    "SADD @few m00050 other => SINTER @few @set",
    "SADD @few m00050 other => SINTERCARD 2 @few @set",
    "SADD @few m00050 other => SINTERSTORE @result @few @set",
    "SADD @few m00050 other => SUNIONSTORE @victim @few",
];

const SORTED_SETS: &[&str] = &[
    "ZADD @zset 70000 new#",
    "ZINCRBY @zset 70000 new#",
    "ZADD @zset -1 first => ZREM @zset first",
    "ZADD @zset -1 first => ZPOPMIN @zset",
    "ZADD @zset -1 first => BZPOPMIN @zset 1",
    "ZADD @zset -1 first => ZMPOP 1 @zset MIN",
    "ZADD @zset -1 first => BZMPOP 1 1 @zset MIN",
    "ZADD @zset -1 first => ZREMRANGEBYLEX @zset - [first",
    "ZADD @zset -1 first => ZREMRANGEBYRANK @zset 0 0",
    "ZADD @zset -1 first => ZREMRANGEBYSCORE @zset -1 -1",
    "ZPOPMAX @zset",
    "BZPOPMAX @zset 1",
    "ZCARD @zset",
    "ZCOUNT @zset 50 52",
    "ZLEXCOUNT @zset [m00050 [m00052",
    "ZSCORE @zset m00050",
    "ZMSCORE @zset m00050 m00051",
    "ZRANK @zset m00050",
    "ZREVRANK @zset m00050",
    "ZRANDMEMBER @zset 2",
    "ZRANGE @zset 0 2",
    "ZRANGEBYLEX @zset [m00050 [m00052",
    "ZRANGEBYSCORE @zset 50 52",
    "ZREVRANGE @zset 0 2",
    "ZREVRANGEBYLEX @zset [m00052 [m00050",
    "ZREVRANGEBYSCORE @zset 52 50",
    "ZRANGESTORE @result @zset 0 2",
    "SADD @few m00050 other => ZDIFF 2 @few @zset",
    "SADD @few m00050 other => ZDIFFSTORE @result 2 @few @zset",
    "SADD @few m00050 other => ZINTER 2 @few @zset",
    "SADD @few m00050 other => ZINTERCARD 2 @few @zset",
    "SADD @few m00050 other => ZINTERSTORE @result 2 @few @zset",
    "SADD @few m00050 other => ZUNIONSTORE @victim 1 @few",
];

const GEO: &[&str] = &[
    "GEOADD @geo -10 -10 new#",
    "GEODIST @geo m00050 m00051",
    "GEOHASH @geo m00050",
    "GEOPOS @geo m00050",
    "GEORADIUS @geo 5 0 1 km STORE @result",
    "GEORADIUS_RO @geo 5 0 1 km",
    "GEORADIUSBYMEMBER @geo m00050 1 km",
    "GEORADIUSBYMEMBER_RO @geo m00050 1 km",
    "GEOSEARCH @geo FROMMEMBER m00050 BYRADIUS 1 km",
    "GEOSEARCHSTORE @result @geo FROMMEMBER m00050 BYRADIUS 1 km",
];

const LISTS: &[&str] = &[
    "LPUSH @list v",
    "LPUSHX @list v",
    "RPUSH @list v",
    "RPUSHX @list v",
    "LPOP @list",
    "RPOP @list",
    "BLPOP @list 1",
    "BRPOP @list 1",
    "LMPOP 1 @list LEFT",
    "BLMPOP 1 1 @list RIGHT",
    "LMOVE @list @taken LEFT RIGHT",
    "BLMOVE @list @list LEFT RIGHT 1",
    "RPOPLPUSH @list @list",
    "BRPOPLPUSH @list @taken 1",
    "LPUSH @list new# => LINSERT @list AFTER new# v",
    "LPUSH @list new# => LPOS @list new#",
    "LPUSH @list new# => LREM @list 1 new#",
    "LSET @list 5 new#",
    "LTRIM @list 1 -1",
    "LINDEX @list 5",
    "LLEN @list",
    "LRANGE @list 0 2",
];

/// The first 60 entries are pending for `reader` of `group`. The entries that samples add have the IDs `70000-#`.
const STREAMS: &[&str] = &[
    "XADD @stream 70000-# f v",
    "XADD @stream 70000-# f v => XDEL @stream 70000-#",
    "XSETID @stream 70000-#",
    "XTRIM @stream MINID 1",
    "XLEN @stream",
    "XRANGE @stream - + COUNT 2",
    "XREVRANGE @stream + - COUNT 2",
    "XREAD COUNT 2 STREAMS @stream 0",
    "XREAD BLOCK 1 STREAMS @stream $",
    "XREADGROUP GROUP group reader COUNT 1 STREAMS @stream >",
    "XCLAIM @stream group reader 0 51-1 FORCE => XACK @stream group 51-1",
    "XCLAIM @stream group other 0 50-1",
    "XAUTOCLAIM @stream group other 0 50-1 COUNT 1",
    "XPENDING @stream group",
    "XGROUP DESTROY @stream second => XGROUP CREATE @stream second 0",
    "XGROUP CREATE @stream new# 0 => XGROUP DESTROY @stream new#",
    "XGROUP DELCONSUMER @stream group third => XGROUP CREATECONSUMER @stream group third",
    "XGROUP CREATECONSUMER @stream group third => XGROUP DELCONSUMER @stream group third",
    "XGROUP SETID @stream group 60-#",
    "XINFO CONSUMERS @stream group",
    "XINFO GROUPS @stream",
    "XINFO STREAM @stream",
];

const HYPERLOGLOGS: &[&str] =
    &["PFADD @hll new#", "PFCOUNT @hll", "PFCOUNT @hll @absent", "PFADD @seen# new# => PFMERGE @hll @seen#"];

const SCRIPTS_AND_TRANSACTIONS: &[&str] = &[
    "EVAL SCRIPT 1 @hash",
    "EVAL_RO SCRIPT 1 @hash",
    "EVALSHA SHA 1 @hash",
    "EVALSHA_RO SHA 1 @hash",
    "FCALL length 1 @hash",
    "FCALL_RO length 1 @hash",
    "WATCH @hash; UNWATCH",
    "WATCH @hash; HGET @hash m00050; MULTI; HSET @hash new# v; EXEC",
    "MULTI; HSET @hash new# v; SADD @set new#; ZCARD @zset; EXEC",
    "MULTI; HSET @hash new# v; RPUSH @list v; EXEC",
];

/// The size of a page depends on the collection, because `COUNT` is only a hint.
const SCANS: &[&str] = &["HSCAN @hash 0 COUNT 5", "SSCAN @set 0 COUNT 5", "ZSCAN @zset 0 COUNT 5"];

/// The reply contains the whole key.
const WHOLE_REPLIES: &[&str] = &[
    "GET @string",
    "MGET @string @short",
    "GETEX @string EX 90000",
    "GETDEL @victim",
    "GETSET @victim v",
    "DUMP @string",
    "HGETALL @hash",
    "HKEYS @hash",
    "HVALS @hash",
    "SMEMBERS @set",
    "SUNION @set @absent",
    "ZUNION 2 @zset @absent",
];

const STRING_EDITS: &[&str] = &[
    "APPEND @string v",
    "SETRANGE @string 9 #",
    "SETBIT @victim 0 1",
    "BITFIELD @string INCRBY u8 8 1",
    "EXPIRE @string 90000",
    "PEXPIREAT @string 9000000000000",
    "EXPIRE @string 90000 => PERSIST @string",
    "MULTI; APPEND @string v; SETRANGE @string 9 #; EXPIRE @string 90000; EXEC",
];

/// The change is a whole key.
const WHOLE_CHANGES: &[&str] = &[
    "COPY @string @copy REPLACE",
    "RENAME @victim @copy",
    "DEL @copy => RENAMENX @victim @copy",
    "SELECT 1; DEL @victim; SELECT 0 => MOVE @victim 1",
    "BITOP NOT @copy @string",
    "PFMERGE @union# @hll",
];

/// The change is a whole collection.
const COLLECTION_CHANGES: &[&str] = &[
    "SUNIONSTORE @large @set @absent",
    "ZUNIONSTORE @large 2 @zset @absent",
    "COPY @set @large REPLACE => RENAME @large @renamed",
];

const COLLECTION_DELETES: &[&str] = &["COPY @set @large REPLACE => DEL @large"];
