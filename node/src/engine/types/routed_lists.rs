//! The list operations of the embedding API. Like the list commands of the Redis port, they are executed at most
//! once, by the key's primary, between two replication barriers.

use std::iter::once;
use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::{Selection, ValueType};
use rumour_transport::{NodeId, Peer, codec};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::consistency::{Consistency, Tally};
use crate::base::worker;
use crate::caching::waiters::{HOLD_STEP, Ticket, Visit, Visitor};
use crate::cluster::slot::slot_of;
use crate::engine::{Access, End, Engine, Levels, PinGuard, check_value};
use crate::error::CacheError;
use crate::services::routing::{
    CLAIM_PATIENCE, HOLD_LIMIT, Job, JobId, JobKind, JobResult, LaneGuard, Primary, Receipt,
};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ListOperation {
    pub(crate) key: Bytes,
    pub(crate) change: ListChange,
    /// Ignored. The encoding of wire version 4 has a flag here.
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
        let routing = self.routing();
        let deadline = Instant::now() + HOLD_LIMIT;
        while Instant::now() < deadline {
            self.check_list_operation(operation)?;
            let Some(visit) = self.visit_keys(operation).await else { continue };
            if let Some(result) = self.execute_as_primary(operation, None, visit).await {
                return result;
            }
            routing.barrier().await;
            operation.check_wanted()?;
            match routing.primary(slot_of(&operation.key)) {
                Primary::Here(_) => continue,
                Primary::Other(primary) => {
                    if let Some(result) = self.route_to(&primary, operation).await {
                        return result;
                    }
                }
                Primary::Undecided => {}
            }
            routing.await_change().await;
        }
        Err(CacheError::NoPrimary)
    }

    /// Executes an operation that another node has routed to this one.
    pub(crate) async fn execute_list_job(self, job: Job) -> JobResult {
        let Ok(mut operation) = codec::decode::<ListOperation>(&job.commands) else {
            return JobResult::default();
        };
        let engine = self.at(Levels { read: job.read, write: job.write });
        let deadline = Instant::now() + CLAIM_PATIENCE;
        operation.waiter = job.extension.waiter;
        operation.is_return = job.extension.is_return;
        // A node that refuses all writes resigns, so the sender should wait for the next primary.
        while self.check_accepts_writes().is_ok() {
            let Some(visit) = self.visit_keys(&operation).await else { break };
            if let Some(result) = engine.execute_as_primary(&operation, job.extension.id, visit).await {
                // The sender then asks for the receipt.
                let is_void = matches!(result, Err(CacheError::PrimaryLost));
                let replies = codec::encode(&result.map_err(Failure::from)).unwrap_or_default();
                return JobResult { executed: 1, replies, is_void, ..JobResult::default() };
            }
            if !self.routing().await_claim(slot_of(&operation.key), deadline).await {
                break;
            }
        }
        JobResult::default()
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
            let element = writer.get().and_then(|list| match from {
                End::Head => list.iter().next(),
                End::Tail => list.iter().next_back(),
            });
            Ok::<_, CacheError>(
                element.map(|it| (Bytes::copy_from_slice(it.value), Selection::from_iter([it]))),
            )
        })??;
        let Some((value, selection)) = found else { return Ok(None) };
        if approve(&value) {
            self.write(destination, |key| key.list()?.push(to, once(&value[..])))??;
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
            ListChange::PushFront(value) | ListChange::PushBack(value) => {
                check_value(value.len())?;
                if operation.is_return { Ok(()) } else { self.check_memory() }
            }
            ListChange::MoveTo(_) => self.check_memory(),
            ListChange::Remove { value, .. } => check_value(value.len()),
            ListChange::PopFront | ListChange::PopBack | ListChange::Trim(_) => Ok(()),
        }
    }

    /// Returns `None` if the operation was certainly not executed.
    async fn route_to(&self, primary: &Peer, operation: &ListOperation) -> Option<ListResult> {
        let Levels { read, write } = self.levels;
        let slot = slot_of(&operation.key);
        let commands = codec::encode(operation).ok()?;
        let routing = self.routing();
        let mut job = Job { kind: JobKind::List, slot, read, write, commands, ..Job::default() };
        let sent = routing.take_lane();
        job.extension.id = Some(sent.id);
        job.extension.waiter = operation.waiter;
        job.extension.is_return = operation.is_return;
        let outcome = routing.route(primary, job).await;
        routing.count_routed(&outcome);
        let replies = match outcome {
            Ok(JobResult { executed: 0, .. }) => return None,
            Ok(JobResult { replies, .. }) => Some(replies),
            Err(_) => self.recover(&sent, operation).await,
        };
        self.forget_copies(operation.keys());
        let reply = replies.and_then(|replies| codec::decode::<Result<ListReply, Failure>>(&replies).ok());
        Some(reply.unwrap_or(Err(Failure::Unknown)).map_err(CacheError::from))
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
                Err(held) => held.wait().await,
            }
        }
        None
    }

    /// Returns the reply to an operation whose primary has not answered, if the next primaries have its receipt.
    async fn recover(&self, job: &LaneGuard<'_>, operation: &ListOperation) -> Option<Bytes> {
        let mut replies = None;
        for slot in Vec::from_iter(operation.keys().map(slot_of)) {
            replies = Some(self.routing().find_receipt(job, 0, slot).await?.replies);
        }
        replies
    }

    /// Returns `None`, and changes nothing, if this node is not the primary. A forwarded operation has an `id`.
    async fn execute_as_primary(
        &self,
        operation: &ListOperation,
        id: Option<JobId>,
        mut visit: Option<Visit>,
    ) -> Option<ListResult> {
        let routing = self.routing();
        let needs_primary = self.needs_primary();
        let lead = || match needs_primary.then(|| routing.primary(slot_of(&operation.key))) {
            None => Some(None),
            Some(Primary::Here(term)) => Some(Some(term)),
            Some(Primary::Other(_) | Primary::Undecided) => None,
        };
        lead()?;
        // A separate handle confirms only the writes of this operation.
        let mut own = self.at(self.levels);
        let level = operation.keys().map(|key| own.level(key, Access::Write)).max().unwrap_or_default();
        let keys = Vec::from_iter(operation.keys());
        // Nothing is pinned before the first eviction, which the push of a move could cause.
        let _moved = (keys.len() > 1 && !self.has_evicted_keys())
            .then(|| PinGuard::new(&self.inner, keys.iter().copied().map(Bytes::copy_from_slice).collect()));
        let execute = || {
            let lock = self.execution_lock();
            let mut guard = if id.is_some() { lock.exclusive() } else { lock.shared() };
            // The primary may have changed during the fetch.
            let Some(term) = lead() else { return Ok(None) };
            let result = match operation.change {
                ListChange::MoveTo(_) => guard.exclusive(|| own.apply_list_operation(operation)),
                _ => own.apply_list_operation(operation),
            };
            if let (Some(id), Ok(reply)) = (id, &result)
                && let Ok(replies) = codec::encode(&Ok::<_, Failure>(reply))
            {
                let slots = operation.keys().map(slot_of).collect();
                let receipt = Receipt { id, first: 0, slots, replies, has_messages: false };
                own.log_receipt(receipt, slot_of(&operation.key));
            }
            // The reply may show another caller's write, and the barrier waits only for writes that are queued.
            if operation.keys().any(|key| self.has_unqueued_change(key)) {
                guard.exclusive(|| ());
            }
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
        let confirmed = own.confirm().await;
        if let Some(mandate) = mandate {
            routing.count_if_spanning(operation.keys().map(slot_of));
            routing.count_writes();
            if !routing.confirm(mandate).await {
                return Some(Err(Failure::Unknown.into()));
            }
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

/// The wire form of the errors that a primary can find although the receiving node has checked the operation.
#[derive(Debug, Serialize, Deserialize)]
enum Failure {
    WrongType,
    KeyFull {
        bytes: usize,
        limit: usize,
    },
    OutOfMemory,
    Evicted,
    Outdated(NodeId),
    Strong,
    NotForSource,
    NoQuorum(Consistency, [usize; 3]),
    Unconfirmed(Consistency, [usize; 3]),
    /// The primary ceased to accept writes during the operation, or its reply is missing.
    Unknown,
}

impl From<CacheError> for Failure {
    fn from(error: CacheError) -> Self {
        let counts = |Tally { answered, needed, owners }| [answered, needed, owners];
        match error {
            CacheError::WrongValueType { .. } => Self::WrongType,
            CacheError::KeyFull { bytes, limit } => Self::KeyFull { bytes, limit },
            CacheError::OutOfMemory => Self::OutOfMemory,
            CacheError::Evicted => Self::Evicted,
            CacheError::Outdated { node } => Self::Outdated(node),
            CacheError::Strong => Self::Strong,
            CacheError::NotForSource => Self::NotForSource,
            CacheError::NoQuorum { level, tally } => Self::NoQuorum(level, counts(tally)),
            CacheError::Unconfirmed { level, tally } => Self::Unconfirmed(level, counts(tally)),
            _ => Self::Unknown,
        }
    }
}

impl From<Failure> for CacheError {
    fn from(failure: Failure) -> Self {
        let tally = |[answered, needed, owners]: [usize; 3]| Tally { answered, needed, owners };
        match failure {
            Failure::WrongType => Self::wrong_type(ValueType::List),
            Failure::KeyFull { bytes, limit } => Self::KeyFull { bytes, limit },
            Failure::OutOfMemory => Self::OutOfMemory,
            Failure::Evicted => Self::Evicted,
            Failure::Outdated(node) => Self::Outdated { node },
            Failure::Strong => Self::Strong,
            Failure::NotForSource => Self::NotForSource,
            Failure::NoQuorum(level, counts) => Self::NoQuorum { level, tally: tally(counts) },
            Failure::Unconfirmed(level, counts) => Self::Unconfirmed { level, tally: tally(counts) },
            Failure::Unknown => Self::PrimaryLost,
        }
    }
}
