//! `COPY`.

use crate::ports::redis::commands::arguments::database_index;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The options of `COPY`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CopyOptions {
    replace: bool,
    /// The target's database, or `None` for the client's selected database.
    pub(crate) database: Option<u8>,
}

impl CopyOptions {
    pub(crate) fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut at = 3;
        while let Some(option) = args.get(at) {
            match args.get(at + 1) {
                _ if option.eq_ignore_ascii_case(b"replace") => options.replace = true,
                Some(index) if option.eq_ignore_ascii_case(b"db") => {
                    options.database = Some(database_index(index)?);
                    at += 1;
                }
                _ => return Err(CommandError::Syntax),
            }
            at += 1;
        }
        Ok(options)
    }
}

pub(crate) fn copy(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let source = args.at(1);
    let target = args.at(2);
    let options = CopyOptions::parse(args)?;
    if source == target {
        return Err(CommandError::SameObject);
    }
    if !options.replace && session.engine.shows(target) {
        // The source still counts as a hit or miss, but is not copied in vain.
        session.engine.inspect(source, |_| ());
        reply.integer(0);
        return Ok(());
    }
    let Some(value_copy) = session.engine.value_copy(source) else {
        reply.integer(0);
        return Ok(());
    };
    let copied = session.store_result(target, value_copy.elements(), |key| {
        if !options.replace {
            key.check_full_state()?;
        }
        let is_copied = options.replace || key.kind().is_none();
        if is_copied {
            value_copy.put(key)?;
        }
        Ok(is_copied)
    })?;
    reply.integer(i64::from(copied));
    Ok(())
}
