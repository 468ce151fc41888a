//! Executes a call at this node: fetch what it needs, apply it, and wait for the other owners.

use futures_util::FutureExt;
use rumour_crdt::Hlc;
use rumour_transport::codec;

use super::{Call, Reply, TurnStep, Update};
use crate::base::consistency::Consistency;
use crate::engine::{Access, Engine, Intent, PinGuard};
use crate::protocols::routing::JobId;
use crate::replica::clock::RoutedWrites;
use crate::replica::error::{CacheError, Failure};

/// The reason why this node executes a call.
#[derive(Clone, Copy)]
pub(super) enum Role {
    /// The call is its own.
    Caller,
    /// The call is its own, and it wants a copy of the key unless that is large.
    CallerIfSmall,
    /// The call is its own, and it may be the key's primary.
    CallerIfPrimary,
    /// Another node forwarded the call at this time.
    Owner(Hlc),
    /// Another node routed the call. An update has the ID for its receipt.
    Primary(Option<JobId>),
}

impl Role {
    fn is_primary(self) -> bool {
        matches!(self, Self::CallerIfPrimary | Self::Primary(_))
    }

    /// Returns whether the sender of a call should try another node.
    fn declines(self, engine: &Engine, key: &[u8], access: Access) -> bool {
        let Self::Owner(sent) = self else { return false };
        !engine.serves_key(key)
            || engine.check_serving().is_err()
            || access == Access::Write && engine.check_forwarded_updates(sent).is_err()
    }
}

/// Returns `None`, and changes nothing, if this node cannot execute the call in this role.
pub(super) async fn execute(
    engine: &Engine,
    key: &[u8],
    call: &Call<'_>,
    role: Role,
) -> Result<Option<Reply>, CacheError> {
    let access = call.access();
    if role.declines(engine, key, access) || role.is_primary() && engine.lead(key).is_none() {
        return Ok(None);
    }
    if call.needs_memory() {
        if let Some(backlog) = engine.write_backlog() {
            backlog.await;
        }
        engine.check_memory()?;
    }

    let is_absent = || match call {
        Call::Update(Update::ExpireField(field, _)) => !engine.shows_fields(key, &[field]),
        _ => !engine.shows(key),
    };
    let barrier = engine.inbound_barrier(key, call.dependency(), role.is_primary(), is_absent);
    if let Some(barrier) = barrier {
        engine.forwarding().pass_inbound_barrier(barrier).boxed().await;
    }

    let writes = access == Access::Write;
    // A separate handle confirms only the writes of this call.
    let mut own = writes.then(|| engine.at(engine.levels()));
    let is_own_write = writes && !matches!(role, Role::Owner(_) | Role::Primary(_));
    if writes && engine.borrow_execution_lock().reserved_keys.has_any() {
        let waited = engine.borrow_execution_lock().reserved_keys.await_keys(&[key]).await;
        // Only the sender knows whether its caller is still waiting.
        if !is_own_write && waited >= crate::protocols::routing::HOLD_LIMIT {
            return Ok(None);
        }
    }
    let gate = if is_own_write { Some(engine.enter_here(&[key]).await) } else { None };
    let job = if let Role::Primary(job) = role { job } else { None };
    let mut may_retry = true;
    let mut may_be_stale = writes && barrier.is_none() && !role.is_primary();
    let mut due_barrier = None;
    let (result, mandate, pins) = loop {
        if let Some(barrier) = due_barrier.take() {
            engine.forwarding().pass_inbound_barrier(barrier).boxed().await;
        }
        let engine = own.as_ref().unwrap_or(engine);
        let Some(pins) = prepare(engine, key, call, role).await.transpose() else { return Ok(None) };
        let lock = engine.borrow_execution_lock();
        let mut guard = if job.is_some() { lock.for_keys(&[key]) } else { lock.await_shared().await };

        // The owners or the primary may have changed meanwhile.
        let term = if role.is_primary() { engine.lead(key) } else { Some(None) };
        let Some(term) = term.filter(|_| !role.declines(engine, key, access)) else { return Ok(None) };
        // The sender may reach owners that this node does not.
        if pins.is_err() && matches!(role, Role::Owner(_)) && engine.level(key, access) == Consistency::Quorum
        {
            return Ok(None);
        }
        let pins = pins?;
        let _routed = term.is_some().then(RoutedWrites::begin);
        let result = match call {
            Call::Query(query) => pins.check(key).and_then(|()| query.apply(engine, key)),
            Call::Update(update) => update.apply(engine, key),
            Call::Turn(node, step) => pins.check(key).and_then(|()| step.apply(engine, key, *node)),
        };
        // The first eviction in a slot makes its absent keys doubtful, although they needed no recall a moment ago.
        if may_retry && matches!(result, Err(CacheError::Evicted)) && pins.check(key).is_ok() {
            may_retry = false;
            continue;
        }
        if result.as_ref().is_err_and(CacheError::is_about_value)
            && std::mem::take(&mut may_be_stale)
            && let Some(barrier) = engine.barrier_after_failure(key)
        {
            due_barrier = Some(barrier);
            continue;
        }
        if role.is_primary() {
            let encode = || codec::encode(&Ok::<_, Failure>(result.as_ref().ok()?)).ok();
            engine.log_as_primary(&[key], &mut guard, job, encode);
        }
        break (result, term.map(|term| term.mandate), pins);
    };
    drop(gate);

    let confirmed = match &mut own {
        Some(own) if result.is_ok() && own.awaits_owners_at(own.level(key, access)) => own.confirm().await,
        _ => Ok(()),
    };
    if let Some(mandate) = mandate {
        engine.confirm_as_primary(&[key], access, mandate).boxed().await?;
    }
    drop(pins);
    let reply = confirmed.and(result)?;
    if matches!((call, &reply), (Call::Update(update), Reply::Flag(false)) if update.deletes()) {
        engine.await_room_for_tombstones().await;
    }
    Ok(Some(reply))
}

/// Fetches and pins the state that a call needs. Returns `None` if the key is too large for the role.
async fn prepare(
    engine: &Engine,
    key: &[u8],
    call: &Call<'_>,
    role: Role,
) -> Result<Option<PinGuard>, CacheError> {
    let level = engine.level(key, call.access());
    let intent = match call {
        Call::Query(query) => {
            engine.check_call(key, Access::Read)?;
            if query.wanted_type().is_some() { Intent::ReadCollection } else { Intent::Read }
        }
        Call::Update(Update::Set(set)) if set.if_exists.is_none() => {
            // A blind write may be repeated after other calls, which would break a primary's order.
            let may_be_blind = set.basis.tags.is_empty() && !role.is_primary();
            if level == Consistency::One || may_be_blind && engine.goes_unread(key) {
                return Ok(Some(PinGuard::none()));
            }
            Intent::Read
        }
        // A delete needs no state, so a key that this owner has evicted counts as absent.
        Call::Update(Update::Delete) => Intent::Read,
        Call::Turn(_, TurnStep::Release) => return Ok(Some(PinGuard::none())),
        Call::Update(_) | Call::Turn(..) => Intent::Write,
    };

    let mut copy = None;
    if matches!(role, Role::CallerIfSmall) {
        let Some(pins) = engine.fetch_if_small(&[key], intent).boxed().await else { return Ok(None) };
        copy = Some(pins);
    }
    let pins = match copy {
        Some(pins) if level == Consistency::One => pins,
        _ => engine.prepare_for([key], intent, level).await?,
    };
    Ok(Some(pins))
}
