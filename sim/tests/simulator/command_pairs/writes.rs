//! An example of every writing command and Rust method. `K` stands for the key, and `L` for another key with its hash tag.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use rumour::{Cache, CacheError};

use self::Effect::*;
use self::Family::*;

const LONG: Duration = Duration::from_secs(500_000);

/// The type of key that a write is meant for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    Any,
    Text,
    Hash,
    Set,
    Sorted,
    Sketch,
    List,
    Stream,
}

/// What a write does, as far as the documented differences from one server depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Replaces,
    Increments,
    Adds,
    Removes,
    Expires,
    /// It changes the expiry under a condition.
    MayExpire,
    /// It runs at the primary.
    Decides,
}

pub(super) type Method = for<'a> fn(&'a Cache, String) -> LocalBoxFuture<'a, Result<(), CacheError>>;

#[derive(Clone, Copy)]
pub(super) struct Write {
    pub(super) family: Family,
    pub(super) effect: Effect,
    /// Redis commands that are separated by semicolons, or the source of `method`.
    pub(super) text: &'static str,
    pub(super) method: Option<Method>,
}

/// The commands that create each type.
pub(super) const SETUPS: &[(Family, &str)] = &[
    (Text, "SET K 10"),
    (Text, "SET K text"),
    (Text, "INCRBY K 10"),
    (Hash, "HSET K a 1"),
    (Set, "SADD K a"),
    (Sorted, "ZADD K 5 a"),
    (Sketch, "PFADD K a"),
    (List, "RPUSH K a b"),
    (Stream, "XADD K 1-1 f v; XADD K 1-2 f v; XGROUP CREATE K g 0; XREADGROUP GROUP g c COUNT 1 STREAMS K >"),
];

/// The writing commands without an example: they have no key, use another database, or keep state of their own.
pub(super) const WITHOUT_EXAMPLE: &[&str] = &[
    "cl.throttle",
    "flushall",
    "flushdb",
    "function|delete",
    "function|flush",
    "function|load",
    "function|restore",
    "rumour.invalidate",
    "rumour.release",
    "swapdb",
];

#[rustfmt::skip]
const COMMANDS: &[(Family, Effect, &[&str])] = &[
    (Any, Replaces, &[
        "DEL K", "UNLINK K", "SET K 5", "SET K other", "SET K 6 EX 200000", "SETEX K 200000 6", "PSETEX K 200000000 6",
        "MSET K 5 L 6", "MSETEX 2 K 5 L 6 EX 200000", "RUMOUR.SET K 5", "EXPIREAT K 1",
    ]),
    (Any, Expires, &[
        "EXPIRE K 300000", "PEXPIRE K 400000000", "EXPIREAT K 4000000000", "PEXPIREAT K 4100000000000", "PERSIST K",
    ]),
    (Any, MayExpire, &["EXPIRE K 300000 NX", "EXPIRE K 150000 GT"]),
    (Any, Decides, &[
        "COPY K L", "RENAME K L", "RENAMENX K L", "MOVE K 1", "RESTORE K 0 PAYLOAD", "SET K 7 NX", "SETNX K 7",
        "SET K 7 XX KEEPTTL", "MSETNX K 1 L 2", "SORT K ALPHA STORE L", "WATCH K; MULTI; SET K 9; EXEC",
    ]),
    (Text, Increments, &["INCR K", "DECR K", "INCRBY K 3", "DECRBY K 3", "INCRBYFLOAT K 2"]),
    (Text, Expires, &["GETEX K EX 300000", "GETEX K PERSIST"]),
    (Text, Decides, &[
        "APPEND K 1", "GETDEL K", "GETSET K 8", "SETBIT K 6 1", "SETRANGE K 0 2", "BITFIELD K INCRBY u8 0 1",
        "BITOP OR L K", "DELIFEQ K 5", "DELEX K IFEQ 5", "EVAL return(redis.call('INCR',KEYS[1])) 1 K",
    ]),
    (Hash, Adds, &["HSET K a 1", "HSET K a 3", "HMSET K b 2", "HSETEX K EX 300000 FIELDS 1 a 4"]),
    (Hash, Increments, &["HINCRBY K a 4", "HINCRBYFLOAT K b 2"]),
    (Hash, Removes, &["HDEL K a", "HDEL K b"]),
    (Hash, Expires, &[
        "HEXPIRE K 300000 FIELDS 1 a", "HPEXPIRE K 400000000 FIELDS 1 a", "HEXPIREAT K 4000000000 FIELDS 1 a",
        "HPEXPIREAT K 4100000000000 FIELDS 1 a", "HPERSIST K FIELDS 1 a", "HGETEX K EX 300000 FIELDS 1 a",
    ]),
    (Hash, Decides, &["HSETNX K b 5", "HGETDEL K FIELDS 1 a"]),
    (Set, Adds, &["SADD K a", "SADD K b", "SADD K a b"]),
    (Set, Removes, &["SREM K a", "SREM K b"]),
    (Set, Decides, &["SPOP K 5", "SMOVE K L b", "SUNIONSTORE L K", "SINTERSTORE L K", "SDIFFSTORE L K"]),
    (Sorted, Adds, &["ZADD K 5 a", "ZADD K 7 a", "ZADD K 1 b", "GEOADD K 1 1 b"]),
    (Sorted, Increments, &["ZINCRBY K 4 a", "ZADD K INCR 2 b"]),
    (Sorted, Removes, &["ZREM K a", "ZREMRANGEBYSCORE K 0 6", "ZREMRANGEBYRANK K 0 0", "ZREMRANGEBYLEX K - +"]),
    (Sorted, Decides, &[
        "ZPOPMIN K", "ZPOPMAX K", "ZMPOP 1 K MIN", "BZPOPMIN K 0.01", "BZPOPMAX K 0.01", "BZMPOP 0.01 1 K MAX",
        "ZADD K GT 7 a", "ZRANGESTORE L K 0 -1", "ZUNIONSTORE L 1 K", "ZINTERSTORE L 1 K", "ZDIFFSTORE L 1 K",
        "GEORADIUS K 1 1 10 km STORE L", "GEORADIUSBYMEMBER K b 10 km STORE L",
        "GEOSEARCHSTORE L K FROMLONLAT 1 1 BYRADIUS 10 km",
    ]),
    (Sketch, Adds, &["PFADD K a", "PFADD K b"]),
    (Sketch, Decides, &["PFMERGE L K"]),
    (List, Decides, &[
        "LPUSH K c", "RPUSH K c", "LPUSHX K c", "RPUSHX K c", "LPOP K", "RPOP K 2", "LMPOP 1 K LEFT", "LSET K 0 c",
        "LINSERT K BEFORE b c", "LREM K 0 a", "LTRIM K 1 1", "LMOVE K L LEFT RIGHT", "RPOPLPUSH K L", "BLPOP K 0.01",
        "BRPOP K 0.01", "BLMPOP 0.01 1 K RIGHT", "BLMOVE K L LEFT LEFT 0.01", "BRPOPLPUSH K L 0.01",
    ]),
    (Stream, Decides, &[
        "XADD K 2-1 f v", "XDEL K 1-1", "XTRIM K MAXLEN 1", "XSETID K 3-1", "XACK K g 1-1", "XCLAIM K g d 0 1-1",
        "XAUTOCLAIM K g d 0 0", "XREADGROUP GROUP g c STREAMS K >", "XGROUP CREATE K h 0 MKSTREAM", "XGROUP DESTROY K g",
        "XGROUP CREATECONSUMER K g e", "XGROUP DELCONSUMER K g c", "XGROUP SETID K g 0",
    ]),
];

macro_rules! methods {
    ($cache:ident, $key:ident: $($family:ident $effect:ident $call:expr;)*) => {
        [$(Write {
            family: $family,
            effect: $effect,
            text: stringify!($call),
            method: Some(|$cache, $key| async move { $call.await.map(drop) }.boxed_local()),
        }),*]
    };
}

pub(super) fn all() -> Vec<Write> {
    let methods = methods! { cache, key:
        Any Replaces cache.set(key, "5");
        Any Replaces cache.set(key, "6").ttl(LONG);
        Any Replaces cache.delete(key);
        Any Expires cache.expire(key, LONG);
        Any Expires cache.persist(key);
        Any Decides cache.set(key, "7").if_absent();
        Any Decides cache.set(key, "7").if_present();
        Text Increments cache.counter(key).add(2);
        Text Increments cache.counter(key).add_float(2.0);
        Text Replaces cache.counter(key).reset();
        Hash Adds cache.map(key).put("a", "6");
        Hash Increments cache.map(key).add("a", 2);
        Hash Removes cache.map(key).remove("a");
        Hash Expires cache.map(key).expire("a", Some(LONG));
        Set Adds cache.set_of(key).insert("a");
        Set Removes cache.set_of(key).remove("a");
        Sorted Adds cache.sorted_set(key).put("a", 5.0);
        Sorted Increments cache.sorted_set(key).add("a", 2.0);
        Sorted Removes cache.sorted_set(key).remove("a");
        Sketch Adds cache.hyperloglog(key).add(["c"]);
        List Decides cache.list(key).push_front("d");
        List Decides cache.list(key).push_back("d");
        List Decides cache.list(key).pop_front();
        List Decides cache.list(key).pop_back();
        List Decides cache.list(key).remove("a");
        List Decides cache.list(key).trim(1..);
        List Decides cache.list(key.clone()).move_to(key.replace("}K", "}L"));
    };
    let commands = COMMANDS.iter().flat_map(|&(family, effect, texts)| {
        texts.iter().map(move |text| Write { family, effect, text, method: None })
    });
    commands.chain(methods).collect()
}
