//! `RANDOMKEY`.

use rand::RngExt;

use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::{KeySearch, Session};

pub(crate) fn randomkey(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let chance = session.server.rng.lock().random();
    session.search_keys(KeySearch::Any { chance }, reply)
}
