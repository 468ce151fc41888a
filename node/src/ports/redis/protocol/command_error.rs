//! Command errors, worded as in Redis 7.

use super::Overflow;
use crate::engine::StrongError;
use crate::replica::error::{CacheError, LockError};
use crate::replica::snapshot::SnapshotError;

/// The result of a command or of one of its steps. It has no value, because commands write their replies.
pub(crate) type CommandResult = Result<(), CommandError>;

/// The reason that a command was refused. Nothing was changed, unless a variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum CommandError {
    #[error("ERR unknown command '{name}', with args beginning with: {arguments}")]
    UnknownCommand { name: String, arguments: String },
    /// The error reply of an owner that executed the command.
    #[error("{0}")]
    Answered(String),
    /// The node does not serve yet, for this reason.
    #[error("LOADING {0}")]
    Loading(String),
    #[error("ERR unknown subcommand '{name}'. Try {container} HELP.")]
    UnknownSubcommand { name: String, container: String },
    #[error("ERR wrong number of arguments for '{command}' command")]
    Arity { command: &'static str },
    #[error("NOAUTH Authentication required.")]
    AuthRequired,
    #[error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> \
         option can be used to authenticate the client and select the RESP protocol version at the same time"
    )]
    HelloBeforeAuth,
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
         configuration is correct?"
    )]
    NoPasswordConfigured,
    #[error("NOPERM User {user} has no permissions to run the '{command}' command")]
    CommandDenied { user: String, command: &'static str },
    #[error("NOPERM No permissions to access a {0}")]
    Denied(&'static str),
    /// A one-off error of an administrative command.
    #[error("ERR {0}")]
    Other(String),
    #[error("NOPROTO unsupported protocol version")]
    UnsupportedProtocol,
    #[error("ERR Protocol version is not an integer or out of range")]
    ProtocolNotAnInteger,
    #[error("ERR Syntax error in HELLO option '{0}'")]
    HelloOption(String),
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR expected READ or WRITE, each with ONE, QUORUM, ALL or DEFAULT")]
    Consistency,
    #[error(
        "ERR no such token for this key at this node: it was already used, it expired, or the connection \
         that received it was closed; fetch the key again"
    )]
    NoSuchToken,
    #[error("ERR timeout is negative")]
    NegativeTimeout,
    #[error("ERR timeout is not an integer or out of range")]
    TimeoutNotAnInteger,
    #[error("ERR timeout is not a float or out of range")]
    TimeoutNotAFloat,
    #[error("ERR timeout is out of range")]
    TimeoutOutOfRange,
    #[error("ERR Invalid command specified")]
    GetKeysOfUnknown,
    #[error("ERR Invalid number of arguments specified for command")]
    GetKeysArity,
    #[error("ERR The command has no key arguments")]
    GetKeysOfNone,
    #[error("ERR MULTI calls can not be nested")]
    NestedMulti,
    #[error("ERR {command} without MULTI")]
    WithoutMulti { command: &'static str },
    #[error("ERR WATCH inside MULTI is not allowed")]
    WatchInsideMulti,
    #[error("ERR Command not allowed inside a transaction")]
    InsideMulti,
    #[error(
        "ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    )]
    WhileSubscribed { command: &'static str },
    #[error("ERR Replica can't interact with the keyspace")]
    WhileMonitoring,
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    ExecAborted,
    /// The transaction is discarded.
    #[error("EXECABORT Transaction discarded because of: {}", without_code(.0))]
    ExecRefused(Box<CommandError>),
    /// `EXEC` will refuse the transaction.
    #[error("{} {}", .0.code(), .0)]
    TransactionTooLong(Overflow),
    #[error("ERR the watched keys take more than {limit} bytes; watch fewer at a time")]
    WatchesTooMany { limit: usize },
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    #[error("ERR value is not a valid float")]
    NotAFloat,
    #[error("ERR value is NaN or Infinity")]
    NotANumberOrInfinite,
    #[error("ERR hash value is not an integer")]
    HashNotAnInteger,
    #[error("ERR hash value is not a float")]
    HashNotAFloat,
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    #[error("ERR value is out of range")]
    OutOfRange,
    #[error("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX)]
    NotA64BitCount,
    #[error("ERR value is out of range, must be positive")]
    NotPositive,
    #[error("ERR numkeys should be greater than 0")]
    NumkeysNotPositive,
    #[error("ERR Number of keys can't be greater than number of args")]
    NumkeysTooMany,
    #[error("ERR at least 1 input key is needed for '{command}' command")]
    NoInputKey { command: &'static str },
    #[error("ERR LIMIT can't be negative")]
    NegativeLimit,
    #[error("ERR weight value is not a float")]
    WeightNotAFloat,
    #[error("ERR min or max is not a float")]
    ScoreRange,
    #[error("ERR min or max not valid string range item")]
    NameRange,
    #[error("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")]
    LimitByRank,
    #[error("ERR syntax error, WITHSCORES not supported in combination with BYLEX")]
    ScoresByName,
    #[error("ERR XX and NX options at the same time are not compatible")]
    AddNxWithXx,
    #[error("ERR GT, LT, and/or NX options at the same time are not compatible")]
    AddGtLtNx,
    #[error("ERR INCR option supports a single increment-element pair")]
    AddIncrOfSeveral,
    #[error("ERR resulting score is not a number (NaN)")]
    ScoreNaN,
    #[error("ERR offset is out of range")]
    OffsetRange,
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    StringTooLong,
    #[error("ERR no such key")]
    NoSuchKey,
    #[error("ERR source and destination objects are the same")]
    SameObject,
    #[error(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
         between policies at runtime LRU and LFU data will take some time to adjust."
    )]
    FrequencyNotTracked,
    #[error(
        "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
         policies at runtime LRU and LFU data will take some time to adjust."
    )]
    IdleTimeNotTracked,
    #[error("ERR invalid expire time, must be >= 0")]
    NegativeExpireTime,
    #[error("ERR Mandatory argument FIELDS is missing or not at the right position")]
    FieldsMissing,
    #[error("ERR Parameter `numFields` should be greater than 0")]
    FieldsNotPositive,
    #[error("ERR Number of fields must be a positive integer")]
    FieldCount,
    #[error("ERR The `numfields` parameter must match the number of arguments")]
    FieldsMismatch,
    #[error("ERR numfields should be greater than 0 and match the provided number of fields")]
    FieldsMiscounted,
    #[error("ERR value is out of range, value must between -2147483648 and 2147483647")]
    NotA32BitInteger,
    #[error("ERR DB index is out of range")]
    DatabaseIndex,
    #[error(
        "ERR keys that begin with the bytes ff 64 62 ff are reserved for databases 1 to 15: SELECT one of \
         those instead"
    )]
    ReservedKey,
    #[error("ERR {0}")]
    Tracking(&'static str),
    #[error(
        "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
    )]
    PrefixesOverlap { prefix: String, which: &'static str, other: String },
    #[error("UNBLOCKED client unblocked via CLIENT UNBLOCK")]
    Unblocked,
    #[cfg(feature = "scripts")]
    #[error("NOSCRIPT No matching script. Please use EVAL.")]
    NoScript,
    #[error("ERR databases cannot be swapped: have clients SELECT the other one, or MOVE the keys")]
    SwapDatabases,
    #[error(
        "ERR the latest SELECT was refused, so this would flush a different database: SELECT the intended \
         one first"
    )]
    FlushElsewhere,
    #[error("ERR this node has weight 0 and owns no keys: send {command} to a server")]
    ForServers { command: &'static str },
    #[error("ERR invalid expire time in '{command}' command")]
    ExpireTime { command: &'static str },
    #[error("ERR NX and XX, GT or LT options at the same time are not compatible")]
    ExpireNxWithOthers,
    #[error("ERR GT and LT options at the same time are not compatible")]
    ExpireGtWithLt,
    #[error("ERR Unsupported option {0}")]
    UnsupportedOption(String),
    #[error("ERR count should be greater than or equal to -1")]
    SlowLogCount,
    #[error("ERR unknown subcommand or wrong number of arguments for '{0}'. Try SLOWLOG HELP.")]
    SlowLogArity(String),
    #[error("ERR Invalid slot")]
    Slot,
    #[error("ERR Invalid slot or number of keys")]
    SlotOrKeyCount,
    #[error("ERR invalid cursor")]
    Cursor,
    #[error("ERR Client names cannot contain spaces, newlines or special characters.")]
    ClientName,
    #[error("ERR {0} cannot contain spaces, newlines or special characters.")]
    ClientAttribute(&'static str),
    #[error("ERR Unrecognized option '{0}'")]
    UnrecognizedOption(String),
    #[error("ERR Invalid client ID")]
    ClientId,
    #[error("ERR Unknown client type '{0}'")]
    ClientType(String),
    #[error("ERR the reply is longer than {limit} bytes; ask for fewer keys at a time")]
    ReplyTooLong { limit: usize },
    #[error(
        "ERR the keys are spread over several nodes, and a transaction cannot wait for other nodes: run the \
         command outside the transaction"
    )]
    KeysInTransaction,
    #[error(
        "ERR listing the keys would block this node for too long: use SCAN outside the transaction or script"
    )]
    SlowKeysInTransaction,
    #[error("OOM the reply was dropped because unread replies fill the memory for client buffers; try again")]
    NoRoomForReply,
    #[error("ERR Background save already in progress")]
    SaveInProgress,
    #[error("ERR this node is embedded in another program, and only that program can stop it")]
    NoShutdown,
    #[error("ERR {0}")]
    Snapshot(#[from] SnapshotError),
    /// A quorum failed for a reason that the replica counts do not show.
    #[error("NOQUORUM {0}; {1}")]
    QuorumRefused(CacheError, String),
    /// An engine error. A command that writes several keys has already written the keys before the failed
    /// one.
    #[error("{}", write_error(.0))]
    Write(#[from] CacheError),
    #[error(
        "TRYAGAIN the keys have no primary, or this node reaches no majority; the command was not executed"
    )]
    NoPrimary,
    #[error(
        "CROSSSLOT Keys in request don't hash to the same slot: give them one hash tag, as in {{user:1}}:cart, or set \
         --replicas all on every member"
    )]
    CrossSlot,
    #[error("TRYAGAIN the keys have different primaries while slots move; the command was not executed")]
    SlotsMove,
    #[error("TRYAGAIN another node took too long to build the result; the command was not executed")]
    Overdue,
    /// The command may have been executed.
    #[error("UNCONFIRMED the owner of the key did not reply; the command may have been executed")]
    OwnerLost,
    /// A temporary failure after the first write of a command or script.
    #[error("ERR a key became unavailable during the command or script. Its earlier writes remain")]
    Interrupted,
    #[error("ERR strong and ordinary keys cannot be used in one command or transaction")]
    MixedKeys,
    #[error(
        "ERR '{command}' cannot be used with strong keys, which take only commands for strings and expiries"
    )]
    NotForStrongKeys { command: &'static str },
    #[error("ERR the key is not in a strong namespace, so it has no fencing token")]
    NotStrong,
    #[error("{} {}", lock_code(.0), .0)]
    Lock(#[from] LockError),
}

impl CommandError {
    /// See [`CacheError::is_about_value`].
    pub(crate) fn is_about_value(&self) -> bool {
        match self {
            Self::WrongType | Self::HashNotAnInteger | Self::HashNotAFloat | Self::ScoreNaN => true,
            Self::Write(error) => error.is_about_value(),
            Self::Answered(text) => text.starts_with("WRONGTYPE"),
            _ => false,
        }
    }

    /// Returns the error for a request that has already written. Clients repeat a request that gets `-TRYAGAIN`,
    /// which would repeat those writes.
    pub(crate) fn after_write(error: impl Into<Self>) -> Self {
        let error = error.into();
        if error.to_string().starts_with("TRYAGAIN") { Self::Interrupted } else { error }
    }
}

impl From<StrongError> for CommandError {
    fn from(error: StrongError) -> Self {
        match error {
            StrongError::Group(error) => error.into(),
            StrongError::Scratch(error) => error.into(),
        }
    }
}

fn lock_code(error: &LockError) -> &'static str {
    match error {
        LockError::NoQuorum | LockError::TooFewMembers { .. } => "NOQUORUM",
        LockError::Unconfirmed => "UNCONFIRMED",
        LockError::Contended | LockError::Quarantine { .. } => "TRYAGAIN",
        LockError::Full => "OOM",
        _ => "ERR",
    }
}

/// Returns the text of an error without the code `ERR`.
fn without_code(error: &CommandError) -> String {
    let text = error.to_string();
    text.strip_prefix("ERR ").map_or_else(|| text.clone(), str::to_owned)
}

fn write_error(error: &CacheError) -> String {
    match error {
        // Clients wait and retry when they receive this code.
        CacheError::Evicted | CacheError::Unanswered | CacheError::SourceBehind { .. } => {
            format!("TRYAGAIN {error}")
        }
        CacheError::SourceFailed(failure) if failure.is_transient() => format!("TRYAGAIN {error}"),
        CacheError::NoQuorum { .. } => format!("NOQUORUM {error}"),
        CacheError::Unconfirmed { .. } => format!("UNCONFIRMED {error}"),
        CacheError::Joining | CacheError::NoCluster => format!("LOADING {error}"),
        CacheError::OutOfMemory => format!("OOM {error}"),
        CacheError::WrongType { .. } | CacheError::WrongValueType { .. } => {
            CommandError::WrongType.to_string()
        }
        CacheError::NotAnInteger => CommandError::NotAnInteger.to_string(),
        CacheError::NotANumber => "ERR value is not a valid float".to_owned(),
        CacheError::Overflow => "ERR increment or decrement would overflow".to_owned(),
        CacheError::NotFinite => "ERR increment would produce NaN or Infinity".to_owned(),
        CacheError::ClockFault { .. }
        | CacheError::StampsAhead { .. }
        | CacheError::BehindSnapshot { .. } => format!("CLOCKSKEW {error}"),
        other => format!("ERR {other}"),
    }
}
