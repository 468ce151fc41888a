//! The errors of `DUMP` and `RESTORE`. Those that Redis also has are worded as there.

use rumour_crdt::ValueType;

use crate::engine::KEY_BYTES_LIMIT;
use crate::ports::redis::protocol::CommandError;
use crate::ports::redis::rdb::Unsupported;
use crate::ports::redis::rdb::payload::PayloadError;

#[derive(Debug, thiserror::Error)]
pub(super) enum SerializationError {
    #[error("BUSYKEY Target key name already exists.")]
    KeyExists,
    #[error("ERR Invalid TTL value, must be >= 0")]
    NegativeTtl,
    #[error("ERR Invalid IDLETIME value, must be >= 0")]
    NegativeIdleTime,
    #[error("ERR Invalid FREQ value, must be >= 0 and <= 255")]
    FrequencyRange,
    #[error("ERR DUMP payload version or checksum are wrong")]
    Checksum,
    #[error("ERR Bad data format")]
    Malformed,
    #[error("ERR the payload holds {0}, which is not supported")]
    UnsupportedType(&'static str),
    #[error("ERR the payload holds a field or member of more than {KEY_BYTES_LIMIT} bytes")]
    NameTooLong,
    #[error("ERR the payload holds a value of more than --max-value-size")]
    ValueTooLarge,
    #[error("ERR the key would take more than --max-collection-size")]
    KeyFull,
    #[error("ERR the key holds a {0}, which the format of Redis cannot express")]
    NoFormat(ValueType),
    #[error(
        "ERR both sides of a partition added an entry with the ID {ms}-{seq}, which the format of Redis cannot \
         express: remove those entries with XDEL"
    )]
    RepeatedId { ms: u64, seq: u64 },
}

impl From<PayloadError> for SerializationError {
    fn from(error: PayloadError) -> Self {
        match error {
            PayloadError::Checksum | PayloadError::UnknownVersion => Self::Checksum,
            PayloadError::Malformed => Self::Malformed,
            PayloadError::Unsupported(Unsupported::Array) => Self::UnsupportedType("an array"),
            PayloadError::Unsupported(Unsupported::PathHash) => Self::UnsupportedType("a path hash"),
            PayloadError::Unsupported(Unsupported::Module) => Self::UnsupportedType("a module type"),
            PayloadError::Unsupported(Unsupported::NameTooLong) => Self::NameTooLong,
            PayloadError::Unsupported(Unsupported::ValueTooLarge) => Self::ValueTooLarge,
            PayloadError::Unsupported(Unsupported::CollectionTooLarge) => Self::KeyFull,
        }
    }
}

impl From<SerializationError> for CommandError {
    fn from(error: SerializationError) -> Self {
        Self::Answered(error.to_string())
    }
}
