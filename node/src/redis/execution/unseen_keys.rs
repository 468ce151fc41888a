//! Finds the absent keys for which commands such as `EXPIRE` ask the owners first.

use smallvec::SmallVec;

use super::transaction::Transaction;
use crate::base::route::Route;
use crate::engine::Unseen;
use crate::redis::command::{Command, category, flag};
use crate::redis::protocol::Args;
use crate::redis::session::Session;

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
    let creates_key = |(other, args): Request<'_>| {
        other.has(flag::DENYOOM)
            && other.asks_owners.is_none()
            && other.key_args(args).any(|written| written == key)
    };
    // A primary that executes all commands has seen all writes.
    if session.route_of(key) == Route::All || earlier.take(LOOK_BACK_LIMIT).any(creates_key) {
        return None;
    }
    let mut fields = SmallVec::<[&[u8]; 4]>::new();
    if command.categories & category::HASH != 0 {
        // `FIELDS` and a count precede the names.
        fields.extend(args.from(2).skip_while(|word| !word.eq_ignore_ascii_case(b"fields")).skip(2));
    }
    session.engine.unseen(key, &fields)
}

/// Returns what the commands of a transaction must ask the owners for.
pub(super) fn unseen_in(session: &Session, transaction: &Transaction) -> Vec<Unseen> {
    let queued = transaction.queued().as_slice();
    let unseen = queued.iter().enumerate().filter_map(|(index, one)| {
        let earlier = queued[..index].iter().rev().map(|other| (other.command, other.args.args()));
        unseen_by(session, one.command, one.args.args(), earlier)
    });
    unseen.collect()
}
