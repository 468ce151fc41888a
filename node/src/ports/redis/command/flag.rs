//! Command flags, as bits to combine with `|`.

pub(crate) const WRITE: u32 = 1;
pub(crate) const READONLY: u32 = 1 << 1;
/// The command needs memory, and is refused while the node is out of memory.
pub(crate) const DENYOOM: u32 = 1 << 2;
pub(crate) const ADMIN: u32 = 1 << 3;
pub(crate) const NOSCRIPT: u32 = 1 << 4;
pub(crate) const BLOCKING: u32 = 1 << 5;
/// Allowed while the node joins the cluster and does not have its data yet.
pub(crate) const LOADING: u32 = 1 << 6;
pub(crate) const STALE: u32 = 1 << 7;
pub(crate) const SKIP_SLOWLOG: u32 = 1 << 8;
pub(crate) const FAST: u32 = 1 << 9;
/// Allowed before authentication.
pub(crate) const NO_AUTH: u32 = 1 << 10;
/// Not allowed in a transaction.
pub(crate) const NO_MULTI: u32 = 1 << 11;
pub(crate) const ALLOW_BUSY: u32 = 1 << 12;
pub(crate) const PUBSUB: u32 = 1 << 14;
/// The key positions depend on other arguments, usually on a number of keys.
pub(crate) const MOVABLE_KEYS: u32 = 1 << 13;
/// Only reported, for compatibility with Redis. It has no effect.
pub(crate) const NO_ASYNC_LOADING: u32 = 1 << 15;
/// Only reported, like [`NO_ASYNC_LOADING`].
pub(crate) const SKIP_MONITOR: u32 = 1 << 16;
/// The command may have no keys at all.
pub(crate) const NO_MANDATORY_KEYS: u32 = 1 << 17;
/// The command may write or publish, although it lacks [`WRITE`]. As in Redis, this flag is not reported.
pub(crate) const MAY_REPLICATE: u32 = 1 << 18;

// Redis does not have the following flags, and they are not reported.

/// Each movable key is followed by its value, and so has an even position.
pub(crate) const KEYS_HAVE_VALUES: u32 = 1 << 29;
/// The Sentinel port serves the command.
pub(crate) const SENTINEL: u32 = 1 << 31;
/// The command selects the database of the commands that follow it.
pub(crate) const SELECTS_DATABASE: u32 = 1 << 19;
/// The command removes the keys of a whole database.
pub(crate) const FLUSHES: u32 = 1 << 20;
/// The command moves an element from its first key to its second.
pub(crate) const MOVES_ELEMENT: u32 = 1 << 21;
/// The command moves the value of its first key to its second.
pub(crate) const MOVES_VALUE: u32 = 1 << 26;
/// The command builds a value from a payload among its arguments.
pub(crate) const DECODES_VALUE: u32 = 1 << 27;
/// The command writes all its keys or none, if it has a condition.
pub(crate) const ALL_OR_NOTHING: u32 = 1 << 28;
/// Allowed while the connection receives messages in place of replies.
pub(crate) const WHILE_SUBSCRIBED: u32 = 1 << 22;
/// The arguments may contain data that other clients must not see.
pub(crate) const CONFIDENTIAL: u32 = 1 << 23;
/// The command caches the script in its last argument.
#[cfg(feature = "scripts")]
pub(crate) const LOADS_SCRIPT: u32 = 1 << 24;
/// The first argument is the SHA-1 of a script, and not its source.
#[cfg(feature = "scripts")]
pub(crate) const BY_SHA: u32 = 1 << 25;
/// The first argument is the name of a function, and not a script.
#[cfg(feature = "scripts")]
pub(crate) const CALLS_FUNCTION: u32 = 1 << 30;

/// The flag names, in the order in which Redis lists them.
pub(crate) const NAMES: [(u32, &str); 18] = [
    (WRITE, "write"),
    (READONLY, "readonly"),
    (DENYOOM, "denyoom"),
    (ADMIN, "admin"),
    (PUBSUB, "pubsub"),
    (NOSCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (SKIP_MONITOR, "skip_monitor"),
    (SKIP_SLOWLOG, "skip_slowlog"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (NO_ASYNC_LOADING, "no_async_loading"),
    (NO_MULTI, "no_multi"),
    (ALLOW_BUSY, "allow_busy"),
    (MOVABLE_KEYS, "movablekeys"),
];
