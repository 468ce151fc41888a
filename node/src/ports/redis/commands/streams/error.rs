//! The errors of stream commands, worded as in Redis 7.

use crate::ports::redis::protocol::CommandError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum StreamError {
    #[error("Invalid stream ID specified as stream command argument")]
    InvalidId,
    #[error("invalid start ID for the interval")]
    InvalidStart,
    #[error("invalid end ID for the interval")]
    InvalidEnd,
    #[error("The ID specified in XADD must be greater than 0-0")]
    ZeroId,
    #[error("The ID specified in XADD is equal or smaller than the target stream top item")]
    IdNotGreater,
    #[error("The stream has exhausted the last possible ID, unable to add more items")]
    IdsExhausted,
    #[error("syntax error, MAXLEN and MINID options at the same time are not compatible")]
    TwoThresholds,
    #[error("The {0} argument must be >= 0.")]
    Negative(&'static str),
    #[error("syntax error, LIMIT cannot be used without specifying a trimming strategy")]
    LimitWithoutThreshold,
    #[error("syntax error, LIMIT cannot be used without the special ~ option")]
    LimitWithExactThreshold,
    #[error("syntax error, XTRIM must be called with a trimming strategy")]
    NoThreshold,
    #[error("entries_added must be positive")]
    NegativeEntriesAdded,
    #[error("The entries_added specified in XSETID is smaller than the target stream length")]
    EntriesAddedBelowLength,
    #[error("The ID specified in XSETID is smaller than the provided max_deleted_entry_id")]
    LastIdBelowDeleted,
    #[error("The ID specified in XSETID is smaller than current max_deleted_entry_id")]
    LastIdWasDeleted,
    #[error("The ID specified in XSETID is smaller than the target stream top item")]
    LastIdBelowEntry,
    #[error("Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.")]
    Unbalanced,
    #[error("The {0} option is only supported by XREADGROUP. You called XREAD instead.")]
    GroupOption(&'static str),
    #[error(
        "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
    )]
    GroupId,
}

/// The errors of consumer groups, each with its code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum GroupError {
    #[error("BUSYGROUP Consumer Group name already exists")]
    Exists,
    #[error("NOGROUP No such consumer group '{group}' for key name '{key}'")]
    NoGroup { key: String, group: String },
    #[error("NOGROUP No such key '{key}' or consumer group '{group}'")]
    NoKeyOrGroup { key: String, group: String },
    #[error("NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option")]
    NothingToRead { key: String, group: String },
    #[error(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
         MKSTREAM option to create an empty stream automatically."
    )]
    NoKey,
    #[error("ERR value for ENTRIESREAD must be positive or -1")]
    NegativeEntriesRead,
    #[error("ERR Missing GROUP option for XREADGROUP")]
    MissingGroup,
    #[error(
        "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
    )]
    Unbalanced,
    #[error(
        "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
         consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return \
         an empty result set."
    )]
    MeaninglessId(char),
    #[error("ERR Invalid {meaning} argument for {command}")]
    InvalidArgument { meaning: &'static str, command: &'static str },
    #[error("ERR Unrecognized XCLAIM option '{0}'")]
    UnknownClaimOption(String),
    #[error("ERR COUNT must be > 0")]
    CountNotPositive,
}

impl From<GroupError> for CommandError {
    fn from(error: GroupError) -> Self {
        Self::Answered(error.to_string())
    }
}

impl From<StreamError> for CommandError {
    fn from(error: StreamError) -> Self {
        Self::Other(error.to_string())
    }
}
