//! `RANDOMKEY`.

use rand::RngExt;

use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::{KeySearch, Session};

pub(crate) fn randomkey(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let chance = session.server.rng.lock().random();
    session.search_keys(KeySearch::Any { chance }, reply)
}
