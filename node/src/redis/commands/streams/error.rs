//! The errors of stream commands, worded as in Redis 7.

use crate::redis::protocol::CommandError;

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
    #[error("unknown subcommand or wrong number of arguments for '{0}'. Try XINFO HELP.")]
    InfoSyntax(String),
}

impl From<StreamError> for CommandError {
    fn from(error: StreamError) -> Self {
        Self::Other(error.to_string())
    }
}
