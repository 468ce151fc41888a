//! Finds the absent keys for which commands such as `EXPIRE` ask the owners first.

use smallvec::SmallVec;

use super::transaction::Queued;
use crate::base::route::Route;
use crate::engine::Unseen;
use crate::ports::redis::command::{Command, Keys, category, flag};
use crate::ports::redis::protocol::Args;
use crate::ports::redis::session::Session;

/// The number of earlier requests that are searched for one that creates a key.
const LOOK_BACK_LIMIT: usize = 16;

/// A request with its command.
pub(super) type Request<'a> = (&'static Command, Args<'a>);

/// Returns what a request must ask the owners for. `earlier` are the requests that run between now and this one, the
/// latest first. If one of them writes the key, as `INCR` before `EXPIRE` does, there is nothing to ask.
#[inline]
pub(super) fn unseen_by<'a>(
    session: &Session,
    command: &Command,
    args: Args<'_>,
    earlier: impl Iterator<Item = Request<'a>>,
) -> Option<Unseen> {
    let asks = command.asks_owners?;
    if !command.accepts(args.len()) || !asks(args) {
        return None;
    }
    let key = args.at(1);
    let mut fields = SmallVec::<&[u8], 4>::new();
    if command.categories & category::HASH != 0 {
        // `FIELDS` and a count precede the names.
        fields.extend(args.from(2).skip_while(|word| !word.eq_ignore_ascii_case(b"fields")).skip(2));
    }
    // A primary that executes all commands has seen all writes.
    if session.route_of(key) == Route::All {
        return None;
    }
    let unseen = session.engine.unseen(key, &fields)?;
    let is_created = earlier.take(LOOK_BACK_LIMIT).any(|(other, args)| creates(other, args, key, &fields));
    (!is_created).then_some(unseen)
}

/// Returns whether a request evidently creates `key` with these hash fields. In doubt it returns `false`, which only
/// costs a round trip.
fn creates(command: &Command, args: Args<'_>, key: &[u8], fields: &[&[u8]]) -> bool {
    let adds = command.has(flag::DENYOOM) && command.asks_owners.is_none() && command.keys == Keys::ONE;
    let is_conditional = || args.from(2).any(|word| word.eq_ignore_ascii_case(b"xx"));
    // Clients name the fields in the same order in both commands.
    let has_fields = || {
        let mut names = args.from(2).step_by(2);
        fields.iter().all(|field| names.any(|name| name == *field))
    };
    adds && args.get(1) == Some(key) && !is_conditional() && has_fields()
}

/// Returns what the commands of a transaction or of a forwarded batch must ask the owners for.
pub(super) fn unseen_in(session: &Session, queued: &[Queued]) -> Vec<Unseen> {
    let unseen = queued.iter().enumerate().filter_map(|(index, one)| {
        let earlier = queued[..index].iter().rev().map(|other| (other.command, other.args.args()));
        unseen_by(session, one.command, one.args.args(), earlier)
    });
    unseen.collect()
}
