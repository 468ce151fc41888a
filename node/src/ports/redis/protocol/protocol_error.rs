//! Request size limits, and the errors for requests that violate them or the protocol, worded as in Redis.

use super::Overflow;

/// The maximum number of arguments in one request, including the command name.
pub(crate) const ARGUMENTS_LIMIT: usize = 1024 * 1024;
/// The default maximum length of an argument, in bytes.
pub(crate) const BULK_BYTES_LIMIT: usize = 8 * 1024 * 1024;
/// The maximum length of a request including its framing, in bytes. It rises with the limit of an argument.
pub(crate) const REQUEST_BYTES_LIMIT: usize = 16 * 1024 * 1024;
/// The maximum length of an inline command or a length line, in bytes.
pub(crate) const LINE_BYTES_LIMIT: usize = 64 * 1024;

/// The reason that a request cannot be parsed. Unless the request is only [skipped](Self::is_skipped),
/// the parser cannot find the start of the next request, and the connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum ProtocolError {
    #[error("Protocol error: invalid multibulk length")]
    ArrayLength,
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedArrayLength,
    #[error("Protocol error: too big mbulk count string")]
    ArrayLengthLine,
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    ExpectedBulk(u8),
    #[error("Protocol error: invalid bulk length")]
    BulkLength,
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    #[error("Protocol error: too big bulk count string")]
    BulkLengthLine,
    #[error("Protocol error: too big inline request")]
    InlineLength,
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("an argument has {bytes} bytes, and {limit} is the limit: split it over several keys")]
    ArgumentTooLong { bytes: usize, limit: usize },
    #[error("the request has over {limit} bytes, which is the limit: send less at a time")]
    RequestTooLong { limit: usize },
    #[error(transparent)]
    NoRoom(Overflow),
}

impl ProtocolError {
    /// Returns whether only this request fails: the parser skips it and continues with the next.
    pub(crate) fn is_skipped(self) -> bool {
        matches!(self, Self::ArgumentTooLong { .. } | Self::RequestTooLong { .. } | Self::NoRoom(_))
    }
}
