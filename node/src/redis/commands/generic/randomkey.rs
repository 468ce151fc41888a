//! `RANDOMKEY`.

use rand::RngExt;

use crate::base::database::name_of;
use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::{KeySearch, Session};

pub(crate) fn randomkey(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let chance = session.server.rng.lock().random();
    let spans = session.spans_cluster()?;
    if spans || session.are_keys_scattered() {
        session.defer_search(KeySearch::Any { chance, spans });
        return Ok(());
    }
    let key = session.engine.random_key_of(session.database, chance);
    reply.bulk_or_null(key.as_deref().map(name_of));
    Ok(())
}
