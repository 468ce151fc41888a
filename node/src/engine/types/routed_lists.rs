//! The list operations of the embedding API. Like the list commands of the Redis port, they are executed at most
//! once, by the key's primary, between two replication barriers.

use std::iter::once;
use std::ops::Range;

use bytes::Bytes;
use futures_util::FutureExt;
use rumour_crdt::Selection;
use rumour_transport::codec;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::worker;
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Dependency, End, Engine, Levels, PinGuard};
use crate::protocols::forwarding::InboundBarrier;
use crate::protocols::routing::{HOLD_LIMIT, Job, JobId, JobKind, JobResult};
use crate::replica::clock::RoutedWrites;
use crate::replica::error::{CacheError, Failure};
use crate::replica::waiters::{HOLD_STEP, Ticket, Visit, Visitor};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ListOperation {
    pub(crate) key: Bytes,
    pub(crate) change: ListChange,
    /// Ignored. The encoding of wire version 6 has a flag here.
    pub(in crate::engine) unused: bool,
    /// The caller, if it waits. It travels in the job.
    #[serde(skip)]
    pub(crate) waiter: Option<Ticket>,
    /// Whether this push returns a popped element, which needs no free memory and may exceed the list's size
    /// limit. It travels in the job.
    #[serde(skip)]
    pub(in crate::engine) is_return: bool,
    /// Once this is cancelled, the operation fails unless it has been sent or applied.
    #[serde(skip)]
    pub(in crate::engine) withdrawal: Option<CancellationToken>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ListChange {
    PushFront(Bytes),
    PushBack(Bytes),
    PopFront,
    PopBack,
    /// Moves the first element to the back of the list under this key.
    MoveTo(Bytes),
    /// Removes the first `limit` elements that equal `value`.
    Remove {
        value: Bytes,
        limit: u32,
    },
    /// Keeps only the elements with these ranks.
    Trim(Range<u32>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ListReply {
    /// The length after a push, or the number of elements that a removal or a trim has removed.
    pub(crate) count: usize,
    /// The element that was popped or moved.
    pub(crate) element: Option<Bytes>,
}

type ListResult = Result<ListReply, CacheError>;

impl ListOperation {
    pub(crate) fn new(key: Bytes, change: ListChange) -> Self {
        Self { key, change, unused: false, waiter: None, is_return: false, withdrawal: None }
    }

    fn check_wanted(&self) -> Result<(), CacheError> {
        let is_withdrawn = self.withdrawal.as_ref().is_some_and(CancellationToken::is_cancelled);
        if is_withdrawn { Err(CacheError::Closed) } else { Ok(()) }
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let destination = if let ListChange::MoveTo(key) = &self.change { Some(&key[..]) } else { None };
        once(&self.key[..]).chain(destination)
    }
}

impl Engine {
    /// Has an operation executed by the primary of its key.
    pub(crate) async fn change_list(&self, operation: &ListOperation) -> ListResult {
        let _span = self.span(&operation.key, Access::Write);
        let keys = SmallVec::<&[u8], 2>::from_iter(operation.keys());
        let began = Instant::now();
        let here = || self.change_list_here(operation, began).boxed();
        let job = || {
            operation.check_wanted().ok()?;
            let Levels { read, write } = self.levels;
            let commands = codec::encode_large(operation).ok()?;
            let mut job = Job { kind: JobKind::List, read, write, commands, ..Job::default() };
            job.extension.waiter = operation.waiter;
            job.extension.is_return = operation.is_return;
            Some(job)
        };
        let decode = |reply: &[u8]| {
            let result = codec::decode_large::<Result<ListReply, Failure>>(reply);
            result.unwrap_or(Err(Failure::Unknown)).map(Some).map_err(Failure::into_error)
        };
        self.run_at_primary(&keys, Access::Write, here, job, decode).await?.ok_or(CacheError::Closed)
    }

    /// Lets the waiters go first, and then executes an operation of this node if it is the primary.
    async fn change_list_here(
        &self,
        operation: &ListOperation,
        began: Instant,
    ) -> Result<Option<ListReply>, CacheError> {
        if self.lead(&operation.key).is_some() {
            self.check_list_operation(operation)?;
            self.await_earlier_writes(operation).await;
        }
        while !self.routing().is_overdue(began) {
            self.check_list_operation(operation)?;
            if let Some(visit) = self.visit_keys(operation).await {
                return self.execute_as_primary(operation, None, visit).await.transpose();
            }
        }
        Err(CacheError::NoPrimary)
    }

    /// Executes an operation that another node has routed to this one.
    pub(crate) async fn execute_list_job(self, job: Job) -> JobResult {
        let Ok(mut operation) = codec::decode_large::<ListOperation>(&job.commands) else {
            return JobResult::default();
        };
        let engine = self.at(Levels { read: job.read, write: job.write });
        operation.waiter = job.extension.waiter;
        operation.is_return = job.extension.is_return;
        engine.await_earlier_writes(&operation).await;
        let attempt = || async {
            let visit = self.visit_keys(&operation).await?;
            Some(engine.execute_as_primary(&operation, job.extension.id, visit).await.transpose())
        };
        let encode = |result: ListResult| {
            codec::encode_large(&result.map_err(|error| Failure::of_list(&error))).unwrap_or_default()
        };
        self.execute_job(slot_of(&operation.key), attempt, encode).await
    }

    /// Moves an element between two lists, unless `approve` refuses it. Returns the element, even if it was refused.
    ///
    /// The push comes first, so that a failure cannot lose the element. The caller must hold the execution lock
    /// exclusively, or another caller could pop the element in between.
    pub(crate) fn move_element(
        &self,
        source: &[u8],
        from: End,
        destination: &[u8],
        to: End,
        approve: impl FnOnce(&[u8]) -> bool,
    ) -> Result<Option<Bytes>, CacheError> {
        // Reading through `write` shows that the source can be changed, before the destination is.
        let found = self.write(source, |key| {
            let writer = key.list()?;
            let element = writer.get().and_then(|list| from.elements(list).next());
            Ok::<_, CacheError>(
                element.map(|it| (Bytes::copy_from_slice(it.value), Selection::from_iter([it]))),
            )
        })??;
        let Some((value, selection)) = found else { return Ok(None) };
        if approve(&value) {
            self.write(destination, |key| key.list()?.push_stored(to, once(&value[..])))??;
            // `Evicted` would have the move repeated, although the element has been pushed.
            self.write(source, |key| key.list()?.remove(|_| selection)).map_err(|error| match error {
                CacheError::Evicted => CacheError::Unanswered,
                error => error,
            })??;
        }
        Ok(Some(value))
    }

    /// Returns whether this node can tell that a waiter's first attempt would find nothing.
    pub(crate) fn list_looks_empty(&self, operation: &ListOperation) -> bool {
        self.check_list_operation(operation).and(self.check_accepts_writes()).is_ok()
            && !self.shows(&operation.key)
            && self.may_trust_copy(&operation.key)
    }

    fn check_list_operation(&self, operation: &ListOperation) -> Result<(), CacheError> {
        operation.check_wanted()?;
        operation.keys().try_for_each(|key| self.check_key(key))?;
        match &operation.change {
            ListChange::PushFront(_) | ListChange::PushBack(_) if operation.is_return => Ok(()),
            ListChange::PushFront(value) | ListChange::PushBack(value) => {
                self.limits().check_value(value.len())?;
                self.check_memory()
            }
            ListChange::MoveTo(_) => self.check_memory(),
            ListChange::Remove { value, .. } => self.limits().check_value(value.len()),
            ListChange::PopFront | ListChange::PopBack | ListChange::Trim(_) => Ok(()),
        }
    }

    async fn await_earlier_writes(&self, operation: &ListOperation) {
        let barriers =
            operation.keys().filter_map(|key| self.inbound_barrier(key, Dependency::Value, true, || false));
        if let Some(barrier) = barriers.reduce(InboundBarrier::union) {
            self.forwarding().pass_inbound_barrier(barrier).boxed().await;
        }
    }

    /// Lets the waiters of an operation's keys go first. Returns `None` if they need more than a moment.
    async fn visit_keys(&self, operation: &ListOperation) -> Option<Option<Visit>> {
        let spares = match operation.change {
            ListChange::PushFront(_) => Some(End::Tail.interest()),
            ListChange::PushBack(_) => Some(End::Head.interest()),
            _ => None,
        };
        let visitor = Visitor { ticket: operation.waiter, spares };
        let began = Instant::now();
        while began.elapsed() < HOLD_STEP {
            let visited = self.waiters().visit(operation.keys(), visitor);
            match visited {
                Ok(visit) => return Some(visit),
                Err(held) => held.wait(HOLD_STEP).await,
            }
        }
        None
    }

    /// Returns `None`, and changes nothing, if this node is not the primary. A forwarded operation has an `id`.
    async fn execute_as_primary(
        &self,
        operation: &ListOperation,
        id: Option<JobId>,
        mut visit: Option<Visit>,
    ) -> Option<ListResult> {
        self.lead(&operation.key)?;
        // A separate handle confirms only the writes of this operation.
        let mut own = self.at(self.levels);
        let level = operation.keys().map(|key| own.level(key, Access::Write)).max().unwrap_or_default();
        let keys = SmallVec::<&[u8], 2>::from_iter(operation.keys());
        if visit.is_none() && self.borrow_execution_lock().reserved_keys.has_any() {
            let waited = self.borrow_execution_lock().reserved_keys.await_keys(&keys).await;
            // Only the sender knows whether its caller is still waiting.
            if id.is_some() && waited >= HOLD_LIMIT {
                return None;
            }
        }
        let gate = if id.is_none() { Some(self.enter_here(&keys).await) } else { None };
        // Nothing is pinned before the first eviction, which the push of a move could cause.
        let _moved = (keys.len() > 1 && !self.has_evicted_keys())
            .then(|| PinGuard::new(&self.inner, keys.iter().copied().map(Bytes::copy_from_slice).collect()));
        let execute = || {
            let lock = self.borrow_execution_lock();
            let mut guard = match operation.change {
                _ if id.is_none() => lock.shared(),
                ListChange::MoveTo(_) => lock.exclusive(),
                _ => lock.for_keys(&keys),
            };
            // The primary may have changed during the fetch.
            let Some(term) = self.lead(&operation.key) else { return Ok(None) };
            let _routed = term.is_some().then(RoutedWrites::begin);
            let result = match operation.change {
                ListChange::MoveTo(_) => guard.exclusive(|| own.apply_list_operation(operation)),
                _ => own.apply_list_operation(operation),
            };
            let encode = || codec::encode(&Ok::<_, Failure>(result.as_ref().ok()?)).ok();
            own.log_as_primary(&keys, &mut guard, id, encode);
            if let Some(visit) = visit.take_if(|_| !matches!(result, Err(CacheError::Evicted))) {
                visit.finish(operation.waiter, result.as_ref().is_ok_and(|reply| reply.element.is_some()));
            }
            match result {
                Err(CacheError::Evicted) => Err(CacheError::Evicted),
                result => Ok(Some((result, term.map(|term| term.mandate)))),
            }
        };
        let ((result, mandate), _pins) =
            match own.prepare_and_change(&keys, Access::Write, level, execute).await {
                Ok((result, pins)) => (result?, pins),
                Err(error) => return Some(Err(error)),
            };
        drop(gate);
        let confirmed = own.confirm().await;
        if let Some(mandate) = mandate
            && let Err(error) = self.confirm_as_primary(&keys, Access::Write, mandate).await
        {
            return Some(Err(error));
        }
        Some(confirmed.and(result))
    }

    fn apply_list_operation(&self, operation: &ListOperation) -> ListResult {
        self.check_list_operation(operation)?;
        let key = &operation.key[..];
        let mut element = None;
        let push = |end, value: &[u8]| {
            self.write(key, |key| {
                if operation.is_return {
                    key.list()?.put_back(end, value)
                } else {
                    key.list()?.push(end, once(value))
                }
            })?
        };
        let mut pop = |end| {
            self.write(key, |key| {
                key.list()?.pop(end, 1, |value| element = Some(Bytes::copy_from_slice(value)))
            })?
        };
        let count = match &operation.change {
            ListChange::PushFront(value) => push(End::Head, value)?,
            ListChange::PushBack(value) => push(End::Tail, value)?,
            ListChange::PopFront => pop(End::Head)?,
            ListChange::PopBack => pop(End::Tail)?,
            ListChange::MoveTo(destination) => {
                element = self.move_element(key, End::Head, destination, End::Tail, |_| true)?;
                0
            }
            ListChange::Remove { value, limit } => worker::occupy(|| {
                self.write(key, |key| {
                    key.list()?.remove(|list| {
                        list.iter().filter(|it| it.value == &value[..]).take(*limit as usize).collect()
                    })
                })?
            })?,
            ListChange::Trim(kept) => worker::occupy(|| {
                self.write(key, |key| key.list()?.trim(kept.start as usize..kept.end as usize))?
            })?,
        };
        Ok(ListReply { count, element })
    }
}
