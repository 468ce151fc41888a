//! Sends calls to owners and primaries, and answers the calls of other nodes.
//!
//! An empty reply means that nothing has changed, and that the sender should execute the call in another way.

use bytes::Bytes;
use futures_util::FutureExt;
use rumour_crdt::Hlc;
use rumour_transport::codec;

use super::execution::{Role, execute};
use super::{Call, Query, Reply};
use crate::api::cache::Cache;
use crate::base::consistency::Consistency;
use crate::engine::{Access, Engine, Forwarded};
use crate::protocols::routing::{Job, JobKind, JobResult};
use crate::replica::error::{CacheError, Failure};

/// A longer call may not fit into a message for an owner, so its caller executes it.
const FORWARDED_BYTES_LIMIT: usize = 9 * 1024 * 1024;

/// The wire form of a call: its key, the level that the sender has resolved, and the call.
type Request<'a> = (&'a [u8], Consistency, Call<'a>);

/// The reply is `None` if the call was not executed.
type Outcome = Result<Option<Reply>, CacheError>;

impl Cache {
    /// Has a call executed by the key's primary, or else by an owner.
    pub(super) async fn send(&self, key: &[u8], call: &Call<'_>) -> Outcome {
        let engine = &self.engine;
        engine.check_call(key, call.access())?;
        let mut outcome = Ok(None);
        if self.routes(key, call) {
            outcome = route(engine, key, call).await;
            if matches!((&outcome, call), (Ok(None), Call::Turn(..))) {
                return Err(CacheError::NoPrimary);
            }
        }
        if matches!(outcome, Ok(None)) && self.forwards(key, call) {
            outcome = forward(engine, key, call).await;
        }
        outcome.map_err(|error| match (error, call.access()) {
            (CacheError::PrimaryLost, Access::Write) => engine.lost_update(key),
            (CacheError::PrimaryLost, Access::Read) => CacheError::Unanswered,
            (error, _) => error,
        })
    }
}

async fn route(engine: &Engine, key: &[u8], call: &Call<'_>) -> Outcome {
    let here = || execute(engine, key, call, Role::CallerIfPrimary);
    let job = || {
        let commands = encode_request(engine, key, call)?;
        Some(Job { kind: JobKind::Call, commands, ..Job::default() })
    };
    let decode = |reply: &[u8]| receive_reply(engine, key, call, reply);
    engine.run_at_primary(&[key], call.access(), here, job, decode).await
}

async fn forward(engine: &Engine, key: &[u8], call: &Call<'_>) -> Outcome {
    let access = call.access();
    // Concurrent readers share a fetch, and a value is no larger than the reply would be.
    let is_plain = matches!(call, Call::Query(Query::Value)) && engine.level(key, access) == Consistency::One;
    if (is_plain || engine.prefers_copy(key, access))
        && let Some(reply) = execute(engine, key, call, Role::CallerIfSmall).await?
    {
        return Ok(Some(reply));
    }
    let request = encode_request(engine, key, call).filter(|request| request.len() <= FORWARDED_BYTES_LIMIT);
    let Some(request) = request else { return Ok(None) };
    match engine.forward_call(&[key], access, request).await {
        Forwarded::Reply(reply) => receive_reply(engine, key, call, &reply),
        Forwarded::Declined => Ok(None),
        Forwarded::Lost => Err(engine.lost_update(key)),
    }
}

fn encode_request(engine: &Engine, key: &[u8], call: &Call<'_>) -> Option<Bytes> {
    codec::encode_large(&(key, engine.level(key, call.access()), call)).ok()
}

/// Returns no bytes if the reply to a query has several values and exceeds the size of a message.
fn encode_reply(result: Result<Reply, CacheError>) -> Bytes {
    let result = result.map_err(Failure::from);
    let is_one_value = matches!(result, Ok(Reply::Text(_)));
    let encoded = if is_one_value { codec::encode_large(&result) } else { codec::encode(&result) };
    encoded.unwrap_or_default()
}

fn receive_reply(engine: &Engine, key: &[u8], call: &Call<'_>, reply: &[u8]) -> Outcome {
    let is_query = call.access() == Access::Read;
    let Ok(result) = codec::decode_large::<Result<Reply, Failure>>(reply) else {
        return if is_query || reply.is_empty() { Ok(None) } else { Err(engine.lost_update(key)) };
    };
    if is_query {
        engine.record_remote_read(key);
    }
    result.map(Some).map_err(Failure::into_error)
}

/// Executes a call that another node forwarded at its time `sent`. Returns `None` if it should try another owner.
pub(crate) async fn execute_forwarded(engine: Engine, call: Bytes, sent: Hlc) -> Option<Bytes> {
    let (key, level, call) = codec::decode_next::<Request<'_>>(&mut &call[..]).ok()?;
    let outcome = execute(&engine.at(level.into()), key, &call, Role::Owner(sent)).await;
    outcome.transpose().map(encode_reply)
}

/// Executes a call that another node has routed to this one.
pub(crate) async fn execute_routed(engine: Engine, job: Job) -> JobResult {
    let Ok((key, level, call)) = codec::decode_large::<Request<'_>>(&job.commands) else {
        return JobResult::default();
    };
    let engine = engine.at(level.into());
    let attempt = || execute(&engine, key, &call, Role::Primary(job.extension.id)).map(Some);
    engine.execute_job(job.slot, attempt, encode_reply).await
}
