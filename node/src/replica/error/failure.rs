//! The wire form of a [`CacheError`].

use rumour_crdt::ValueType;
use serde::{Deserialize, Serialize};

use super::CacheError;
use crate::base::consistency::{Consistency, Tally};

/// An error that an owner or a primary can find although the sender has checked the operation.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    NotAList,
    KeyFull {
        bytes: usize,
        limit: usize,
    },
    OutOfMemory,
    Evicted,
    /// Never sent. It keeps the numbers that the later variants have in wire version 6.
    Unused,
    Strong,
    NotForSource,
    NoQuorum(Consistency, [usize; 3]),
    Unconfirmed(Consistency, [usize; 3]),
    /// The node ceased to accept writes during the operation, or its reply is missing.
    Unknown,
    WrongType(ValueType),
    Unanswered,
    NotAnInteger,
    NotANumber,
    Overflow,
    NotFinite,
    ValueTooLarge {
        bytes: usize,
        limit: usize,
    },
}

impl From<CacheError> for Failure {
    fn from(error: CacheError) -> Self {
        match error {
            CacheError::WrongType { wanted } => Self::WrongType(wanted.into()),
            CacheError::WrongValueType { wanted } => Self::WrongType(wanted),
            CacheError::Unanswered => Self::Unanswered,
            CacheError::NotAnInteger => Self::NotAnInteger,
            CacheError::NotANumber => Self::NotANumber,
            CacheError::Overflow => Self::Overflow,
            CacheError::NotFinite => Self::NotFinite,
            CacheError::ValueTooLarge { bytes, limit } => Self::ValueTooLarge { bytes, limit },
            error => Self::of_list(&error),
        }
    }
}

impl Failure {
    /// Converts the error of a list operation to a variant that the sender of a list job expects.
    pub(crate) fn of_list(error: &CacheError) -> Self {
        let counts = |Tally { answered, needed, owners }| [answered, needed, owners];
        match *error {
            CacheError::WrongValueType { .. } => Self::NotAList,
            CacheError::KeyFull { bytes, limit } | CacheError::ValueTooLarge { bytes, limit } => {
                Self::KeyFull { bytes, limit }
            }
            CacheError::OutOfMemory => Self::OutOfMemory,
            CacheError::Evicted => Self::Evicted,
            CacheError::Strong => Self::Strong,
            CacheError::NotForSource => Self::NotForSource,
            CacheError::NoQuorum { level, tally } => Self::NoQuorum(level, counts(tally)),
            CacheError::Unconfirmed { level, tally } => Self::Unconfirmed(level, counts(tally)),
            _ => Self::Unknown,
        }
    }

    pub(crate) fn into_error(self) -> CacheError {
        let tally = |[answered, needed, owners]: [usize; 3]| Tally { answered, needed, owners };
        match self {
            Self::NotAList => CacheError::wrong_type(ValueType::List),
            Self::KeyFull { bytes, limit } => CacheError::KeyFull { bytes, limit },
            Self::OutOfMemory => CacheError::OutOfMemory,
            Self::Evicted => CacheError::Evicted,
            Self::Strong => CacheError::Strong,
            Self::NotForSource => CacheError::NotForSource,
            Self::NoQuorum(level, counts) => CacheError::NoQuorum { level, tally: tally(counts) },
            Self::Unconfirmed(level, counts) => CacheError::Unconfirmed { level, tally: tally(counts) },
            Self::Unknown | Self::Unused => CacheError::PrimaryLost,
            Self::WrongType(wanted) => CacheError::wrong_type(wanted),
            Self::Unanswered => CacheError::Unanswered,
            Self::NotAnInteger => CacheError::NotAnInteger,
            Self::NotANumber => CacheError::NotANumber,
            Self::Overflow => CacheError::Overflow,
            Self::NotFinite => CacheError::NotFinite,
            Self::ValueTooLarge { bytes, limit } => CacheError::ValueTooLarge { bytes, limit },
        }
    }
}
