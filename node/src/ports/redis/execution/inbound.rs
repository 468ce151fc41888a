//! Finds the inbound barrier that requests must pass before they run here.

use smallvec::SmallVec;

use super::strong::is_strong;
use super::transaction::TransactionState;
use crate::engine::Dependency;
use crate::ports::redis::command::{Command, Control, Keys, flag};
use crate::ports::redis::protocol::Args;
use crate::ports::redis::session::Session;
use crate::protocols::forwarding::InboundBarrier;

/// The number of earlier requests that are searched for one that creates a key.
const LOOK_BACK_LIMIT: usize = 16;

/// A request with its command.
pub(super) type Request<'a> = (&'static Command, Args<'a>);

/// Returns the barrier that a request has yet to pass, including those of the transaction that it ends.
pub(super) fn barrier_before(
    session: &Session,
    transaction: &TransactionState,
    command: &'static Command,
    args: Args<'_>,
) -> Option<InboundBarrier> {
    let requests = SmallVec::<Request<'_>, 4>::from_iter(transaction.executed_by(command, args));
    let watched = transaction.watched_keys().filter(|_| command.is(Control::Exec));
    let of_watched = watched.filter_map(|key| {
        session.engine.inbound_barrier(key, Dependency::Value, session.is_routed, || false)
    });
    unless_passed(session, of_watched.chain(barrier_of_all(session, &requests)))
}

/// Returns the barrier that requests have yet to pass, if they run one after the other.
pub(super) fn barrier_of_all(session: &Session, requests: &[Request<'_>]) -> Option<InboundBarrier> {
    let barriers = (0..requests.len()).filter_map(|at| barrier_of(session, requests[at], &requests[..at]));
    barriers.reduce(InboundBarrier::union)
}

/// Returns the barrier that a request has yet to pass. `earlier` are the requests that run between now and this one. If
/// one of them writes the key, as `INCR` before `EXPIRE` does, the key will not be absent.
pub(super) fn barrier_of(
    session: &Session,
    (command, args): Request<'_>,
    earlier: &[Request<'_>],
) -> Option<InboundBarrier> {
    let engine = &session.engine;
    let dependency = command.dependency(args);
    if dependency == Dependency::Nothing || is_strong(engine, command, args) {
        return None;
    }
    let is_absent = |key: &[u8]| {
        let mut fields = SmallVec::<&[u8], 4>::new();
        if dependency == Dependency::Fields {
            // `FIELDS` and a count precede the names.
            fields.extend(args.from(2).skip_while(|word| !word.eq_ignore_ascii_case(b"fields")).skip(2));
        }
        let mut recent = earlier.iter().rev().take(LOOK_BACK_LIMIT);
        !engine.shows_fields(key, &fields) && !recent.any(|request| creates(*request, key, &fields))
    };
    let of_key = |key| engine.inbound_barrier(key, dependency, session.is_routed, || is_absent(key));
    if command.key_args(args).next().is_none() {
        // A script may use any key.
        let barrier = engine.inbound_barrier(b"", dependency, session.is_routed, || false);
        return unless_passed(
            session,
            barrier.map(|it| InboundBarrier { is_for_all: false, ..it }).into_iter(),
        );
    }
    unless_passed(session, command.key_args(args).filter_map(of_key))
}

fn unless_passed(
    session: &Session,
    barriers: impl Iterator<Item = InboundBarrier>,
) -> Option<InboundBarrier> {
    let barrier = barriers.reduce(InboundBarrier::union)?;
    let Some(passed) = session.passed_barrier else { return Some(barrier) };
    Some(passed.union(barrier)).filter(|union| *union != passed)
}

/// Returns whether a request evidently creates `key` with these hash fields. In doubt it returns `false`, which only
/// costs a round trip.
fn creates((command, args): Request<'_>, key: &[u8], fields: &[&[u8]]) -> bool {
    let adds = command.has(flag::DENYOOM) && command.keys == Keys::ONE;
    let is_conditional = || {
        command.dependency(args) == Dependency::Fields
            || args.from(2).any(|word| word.eq_ignore_ascii_case(b"xx"))
    };
    // Clients name the fields in the same order in both commands.
    let has_fields = || {
        let mut names = args.from(2).step_by(2);
        fields.iter().all(|field| names.any(|name| name == *field))
    };
    adds && args.get(1) == Some(key) && !is_conditional() && has_fields()
}
