//! The properties by which execution treats some commands specially, so that it never tests their names.

use crate::engine::End;

/// The way that a command works on strong keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StrongUse {
    /// It is supported if it has keys and belongs to the group `string` or `generic`.
    ByGroup,
    Refused,
    /// It has no keys and can be repeated after a conflict, so a transaction on strong keys may contain it.
    Keyless,
    /// Its handler asks the lock group itself.
    ByHandler,
}

/// The operation that a command performs on a key's source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceUse {
    Get,
    GetMany,
    Set,
    SetForSeconds,
    SetForMilliseconds,
    SetMany,
    Delete,
}

/// The place where a request names the database of its target key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetDatabase {
    /// The option `DB`, as in `COPY`.
    InOption,
    /// The second argument, as in `MOVE`. The target key has the name of the source key.
    InArgument,
}

/// The arguments that name channels, for access control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Channels {
    /// The command publishes to its first argument.
    Published,
    /// It subscribes to all its arguments.
    Subscribed,
    /// It subscribes to all its arguments, which are patterns.
    Patterns,
}

/// A change of one list element. Consecutive requests for it can be executed as one write.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Repeatable {
    Push(End),
    Pop(End),
}
