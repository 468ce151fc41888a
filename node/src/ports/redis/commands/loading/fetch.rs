//! The reply to `RUMOUR.FETCH`, sent once it is decided which client loads the key.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, timeout_at};

use crate::engine::{Access, LoadAttempt, LoadTurn};
use crate::ports::redis::protocol::{CommandError, Reply};
use crate::ports::redis::session::Session;
use crate::replica::error::CacheError;
use crate::replica::loads::LoadOutcome;

/// The maximum time that a client waits for another client's load before it is told to retry.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

/// The reply to `RUMOUR.FETCH`: a value, its status, and a load token.
#[derive(Debug)]
pub(super) struct Fetched {
    value: Option<Bytes>,
    state: &'static str,
    token: Option<String>,
}

impl Fetched {
    pub(super) fn write(self, reply: &mut Reply<'_>) {
        reply.array(3);
        reply.bulk_or_null(self.value);
        reply.bulk(self.state);
        reply.bulk_or_null(self.token);
    }
}

/// Returns the value of a key, or a token that grants the lease to load it.
pub(super) async fn fetch(
    session: &mut Session,
    key: &Bytes,
    refreshes: bool,
) -> Result<Fetched, CommandError> {
    let engine = &session.engine;
    let kept = engine.prepare([&key[..]], Access::Read, engine.level(key, Access::Read)).await?;
    kept.check(key)?;
    let wanted = match engine.get(key) {
        Some(value) => {
            let turn = if refreshes { engine.turn_to_refresh(key).await } else { None };
            let Some(turn) = turn else { return Ok(fetched(Some(value), "fresh")) };
            return Ok(Fetched { token: give(session, turn), ..fetched(Some(value), "refresh") });
        }
        None => {
            let until = Instant::now() + WAIT_LIMIT;
            loop {
                match timeout_at(until, engine.turn_to_load(key)).await {
                    // The loading client gave up, so try again.
                    Ok(Ok(LoadAttempt::Ended(LoadOutcome::Lost))) => {}
                    Ok(wanted) => break wanted?,
                    Err(_) => break LoadAttempt::Ended(LoadOutcome::Lost),
                }
            }
        }
    };
    session.invalidate_now(key);
    Ok(match wanted {
        LoadAttempt::Ended(LoadOutcome::Value(value)) => fetched(Some(value), "fresh"),
        LoadAttempt::Ended(LoadOutcome::Stale(value)) => {
            engine.count_stale(key);
            fetched(Some(value), "stale")
        }
        LoadAttempt::Ended(LoadOutcome::Nothing) => fetched(None, "fresh"),
        LoadAttempt::Ended(LoadOutcome::Lost) => fetched(None, "wait"),
        LoadAttempt::Ended(LoadOutcome::Failed(reason)) => {
            return Err(CacheError::LoadFailed { reason }.into());
        }
        LoadAttempt::Loads(turn) => Fetched { token: give(session, turn), ..fetched(None, "load") },
    })
}

fn fetched(value: Option<Bytes>, state: &'static str) -> Fetched {
    Fetched { value, state, token: None }
}

/// Issues a token to the client for its turn to load.
fn give(session: &Session, turn: Box<LoadTurn>) -> Option<String> {
    let token = session.server.rng.lock().random();
    session.server.load_turns.give(session.client.id, token, turn)
}
