//! `PFADD`, `PFCOUNT` and `PFMERGE`. Concurrent additions on several nodes all count.

use rumour_crdt::{InvalidHyperLogLog, Lattice, Registers};

use crate::engine::{HyperLogLogError, registers_of};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

impl From<HyperLogLogError> for CommandError {
    fn from(error: HyperLogLogError) -> Self {
        match error {
            HyperLogLogError::Invalid(InvalidHyperLogLog::Header) => {
                Self::Answered("WRONGTYPE Key is not a valid HyperLogLog string value.".to_owned())
            }
            HyperLogLogError::Invalid(InvalidHyperLogLog::Registers) => {
                Self::Answered("INVALIDOBJ Corrupted HLL object detected".to_owned())
            }
            HyperLogLogError::Cache(error) => error.into(),
        }
    }
}

pub(crate) fn pfadd(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let added = Registers::of(args.from(2));
    let changed = session.engine.write(args.at(1), |key| key.join_registers(&added))??;
    reply.integer(changed.into());
    Ok(())
}

pub(crate) fn pfcount(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = if args.len() == 2 {
        session.engine.estimate_distinct(args.at(1))?.unwrap_or(0)
    } else {
        union(session, args)?.count()
    };
    reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(())
}

/// Handles `PFMERGE`. It adds to the destination instead of replacing it, so concurrent additions survive.
pub(crate) fn pfmerge(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let union = union(session, args)?;
    session.engine.write(args.at(1), |key| key.join_registers(&union))??;
    reply.ok();
    Ok(())
}

/// Returns the join of the registers of all keys in a request.
fn union(session: &Session, args: Args<'_>) -> Result<Registers, CommandError> {
    let mut union = session.engine.read(args.at(1), registers_of)?;
    for key in args.from(2) {
        union.join(&session.engine.read(key, registers_of)?);
    }
    Ok(union)
}
