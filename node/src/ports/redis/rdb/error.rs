//! Errors in RDB data.

use std::io;

/// The reason why RDB data cannot be read. The messages are worded for files.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("{0}")]
    Io(io::Error),
    #[error("it is not an RDB file; decompress it if it is compressed, or create one with BGSAVE")]
    NoRdb,
    #[error("RDB version {0} is too old; load it into Redis 5 or later and save it there")]
    TooOld(u16),
    #[error("it is truncated; wait until it is completely saved or copied, or save it again")]
    CutOff,
    #[error("it is damaged ({0}); copy it again, or save it again")]
    Damaged(&'static str),
    #[error(
        "it has a record of the unknown type {0}; if it is not damaged, save it without the keys of that type"
    )]
    UnknownType(u8),
    #[error("it has trailing data, like an append-only file; create an RDB file with BGSAVE")]
    Appended,
    #[error("it was saved while slots were migrating to its server; save it again after the migration")]
    SlotsMoving,
    #[error("its hash templates take too much memory; save it from a server that uses fewer")]
    TemplatesTooLarge,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::CutOff } else { Self::Io(error) }
    }
}
