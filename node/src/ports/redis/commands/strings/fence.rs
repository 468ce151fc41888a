//! `RUMOUR.FENCE`.

use crate::ports::redis::commands::arguments::owned;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// `RUMOUR.FENCE key value`
///
/// Replies with the version of a key in a strong namespace, or with null if the key is missing or has another
/// value. The version rises with every change, so the holder of a lock can use it as a fencing token.
///
/// Example: `RUMOUR.FENCE lock:job 8f3a`
pub(crate) fn fence(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let key = owned(args.at(1));
    let value = owned(args.at(2));
    if !session.engine.is_strong(&key) {
        return Err(CommandError::NotStrong);
    }
    session.defer_to_lock_group(move |session, reply| {
        Box::pin(async move {
            session.invalidate_strong(&key);
            let state = session.engine.read_strong(vec![key]).await?.pop();
            match state.filter(|state| state.value.as_ref() == Some(&value)) {
                Some(state) => reply.integer(state.version.cast_signed()),
                None => reply.null(),
            }
            Ok(())
        })
    });
    Ok(())
}
