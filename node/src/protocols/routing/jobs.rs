//! Sends commands to their primary.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::primaries::Choice;
use super::receipts::{JobId, ReceiptQuery};
use super::{Capability, RoutingService, TermGuard};
use crate::base::consistency::Consistency;
use crate::base::timeouts::{QUICK_REPLY_TIMEOUT, SILENCE_LIMIT, STALL_TIMEOUT, SYNC_STALL_TIMEOUT};
use crate::protocols::forwarding::{INLINE_BYTES_LIMIT, LARGE_BYTES, Payload};
use crate::protocols::peers::{Probe, Rpc, VERSION_6, malformed, unavailable};
use crate::protocols::reads::is_transferring;
use crate::replica::Version;
use crate::replica::waiters::Ticket;

/// How long a request waits for a primary. The loss of a member can [extend](RoutingService::is_overdue) the wait.
pub(crate) const HOLD_LIMIT: Duration = STALL_TIMEOUT;
/// How long a job waits for its recipient's claim. After that, its sender chooses a primary again.
pub(crate) const CLAIM_PATIENCE: Duration = QUICK_REPLY_TIMEOUT;
/// How long a large write may wait for its replication, provided that this makes progress.
pub(super) const REPLICATION_LIMIT: Duration = SYNC_STALL_TIMEOUT.saturating_mul(10);
/// How long a node may take to fetch and relay commands that were not uploaded. They must begin before their sender
/// gives up.
const FETCH_LIMIT: Duration = STALL_TIMEOUT.saturating_mul(2);
pub(super) const JOBS_LIMIT: usize = 256;
/// The longest pause between two attempts to find a primary.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Where the commands of a slot are executed.
pub(crate) enum Primary {
    Here(TermGuard),
    /// The primary, or a member that relays to it.
    Other(Peer),
    /// A handover is in progress.
    Undecided,
}

/// How the commands of a job and their replies are encoded.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) enum JobKind {
    /// Consecutive Redis commands of one connection.
    #[default]
    Redis,
    /// One list operation of the embedding API. Of a connection's state, only the consistency levels apply.
    List,
    /// Like `Redis`, with options that the Redis port has encoded.
    RedisWith(Bytes),
    /// No commands: asks for the receipt of an earlier job.
    Receipt(ReceiptQuery),
    /// Like `List`, for any other call.
    Call,
}

/// Commands for a primary, with the state of their connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) kind: JobKind,
    /// The slot whose primary must execute the job.
    pub(crate) slot: u16,
    pub(crate) database: u8,
    pub(crate) resp3: bool,
    pub(crate) read: Option<Consistency>,
    pub(crate) write: Option<Consistency>,
    /// If the commands are a transaction, its watched keys.
    pub(crate) transaction: Option<Vec<(Bytes, Version)>>,
    /// The user's name and rules, if the user is restricted and the job has a transaction or a script.
    pub(crate) user: Option<(String, String)>,
    /// Whether a node has passed the job on already.
    pub(crate) is_relayed: bool,
    /// The incarnation of the client's node, unless the job was relayed.
    #[serde(skip)]
    pub(crate) sender: Option<u64>,
    /// The time after which the sender may give up before a reply reaches it.
    #[serde(skip)]
    pub(crate) deadline: Option<Instant>,
    #[serde(skip)]
    pub(crate) commands: Bytes,
    #[serde(skip)]
    pub(crate) extension: JobExtension,
}

/// The fields of a job that are encoded after all jobs of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobExtension {
    /// If the job may write, the name of its receipt.
    pub(crate) id: Option<JobId>,
    /// If the job is an attempt of a blocked request, that request's place among the waiters.
    pub(crate) waiter: Option<Ticket>,
    /// Whether the job returns the element of a dropped list pop.
    pub(crate) is_return: bool,
}

/// The result of a job. A primary that hands over executes only some of the commands, or none.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct JobResult {
    pub(crate) executed: u32,
    /// The versions of the keys that the commands began to watch.
    pub(crate) watched: Vec<(Bytes, Version)>,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    #[serde(skip)]
    pub(crate) replies: Bytes,
    /// Whether the primary may have been replaced before the commands were confirmed, so that they are in doubt.
    #[serde(skip)]
    pub(crate) is_void: bool,
}

/// The primary did not reply, and may have executed the job.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RouteError;

pub(super) type Outcome = Result<JobResult, RouteError>;
/// An outcome whose replies may still have to be fetched.
pub(super) type PackedOutcome = Result<(JobResult, Payload), RouteError>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoutedRequest {
    clock: Hlc,
    flushed: Stamp,
    jobs: Vec<(Job, Payload)>,
    /// The extension of each job.
    extensions: Vec<JobExtension>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoutedReply {
    clock: Hlc,
    results: Vec<PackedOutcome>,
}

impl Rpc for RoutedRequest {
    const KIND: u8 = 40;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    const STREAMED: bool = true;
    type Reply = RoutedReply;
}

impl RoutingService {
    /// Returns where the commands of a slot are executed now.
    pub(crate) fn primary(self: &Arc<Self>, slot: u16) -> Primary {
        self.primary_for(slot, Capability::Lists)
    }

    /// Like [`primary`](Self::primary), for a command that this node executes itself if the primary lacks the
    /// `needed` capability.
    pub(crate) fn primary_for(self: &Arc<Self>, slot: u16, needed: Capability) -> Primary {
        self.need_primary();
        let state = self.state.read();
        match state.primaries.choose_for(slot, needed) {
            Choice::Here if state.primaries.needs_majority() && self.reigns.is_due() => Primary::Undecided,
            Choice::Here => {
                let tenure = &state.primaries.tenure;
                let mandate = tenure.mandate();
                if tenure.honours(mandate, self.peers.replica.clock.steady_time()) {
                    Primary::Here(TermGuard {
                        _term: state.term.clone(),
                        mandate,
                        has_all_slots: state.primaries.leads().is_all(),
                    })
                } else {
                    Primary::Undecided
                }
            }
            Choice::Other(node) => {
                let peer = state.connected.iter().find(|peer| peer.node() == node && peer.is_open());
                peer.cloned().map_or(Primary::Undecided, Primary::Other)
            }
            Choice::Undecided => Primary::Undecided,
        }
    }

    /// Returns whether [`primary_for`](Self::primary_for) would choose the peer `node`, if that is still connected.
    pub(crate) fn is_primary(&self, node: &NodeId, slot: u16, needed: Capability) -> bool {
        self.state.read().primaries.choose_for(slot, needed) == Choice::Other(node)
    }

    pub(crate) fn member(&self, node: &NodeId) -> Option<Peer> {
        self.peers.by_name(node)
    }

    /// Returns whether every member owns every key, so that all keys share one primary.
    pub(crate) fn has_one_primary(self: &Arc<Self>) -> bool {
        self.activate();
        self.state.read().primaries.has_one_primary()
    }

    /// Waits until a primary may have changed, or for a moment.
    pub(crate) async fn await_change(&self) {
        let _ = timeout(RETRY_PAUSE, self.changed.notified()).await;
    }

    /// Waits a moment for this node to become a slot's primary. Returns `false` if a job for that slot should go
    /// back to its sender instead.
    pub(crate) async fn await_claim(self: &Arc<Self>, slot: u16, deadline: Instant) -> bool {
        let may_lead = !matches!(self.primary(slot), Primary::Other(_)) && Instant::now() < deadline;
        if may_lead {
            self.await_change().await;
        }
        may_lead
    }

    /// Sends a job to a primary. If it was certainly not executed, the result has no executed command.
    pub(crate) async fn route(self: &Arc<Self>, primary: &Peer, job: Job) -> Outcome {
        self.send_job(primary, job, None).await
    }

    /// For a relayed job, `origin` has its sender and the time until which that certainly waits.
    async fn send_job(
        self: &Arc<Self>,
        primary: &Peer,
        mut job: Job,
        origin: Option<(&Peer, Instant)>,
    ) -> Outcome {
        let commands = std::mem::take(&mut job.commands);
        let is_large = commands.len() > LARGE_BYTES;
        let link = self.link(primary, job.extension.waiter.is_some(), is_large);
        let commands = if is_large {
            let uploaded = Box::pin(self.upload_commands(commands, primary, origin)).await;
            let Some(uploaded) = uploaded else { return Ok(JobResult::default()) };
            uploaded
        } else {
            Payload::Inline(commands)
        };

        let Some(outcome) = link.submit(job, commands) else { return Ok(JobResult::default()) };
        let (result, replies) = outcome.await.unwrap_or(Err(RouteError))?;
        let replies = self.forwarding.unpack(replies, primary).await.map_err(|_| RouteError)?;
        Ok(JobResult { replies, ..result })
    }

    /// Returns `None` if the job must not be sent.
    async fn upload_commands(
        &self,
        commands: Bytes,
        primary: &Peer,
        origin: Option<(&Peer, Instant)>,
    ) -> Option<Payload> {
        let uploaded = self.forwarding.upload(commands, primary).await.ok()?;
        let Some((sender, deadline)) = origin else { return Some(uploaded) };
        // The job's age starts anew, and a sender that has lost its connection has reported the job as lost.
        Probe.send(sender, SILENCE_LIMIT).await.ok()?;
        (Instant::now() < deadline).then_some(uploaded)
    }

    pub(crate) fn drop_closed_connections(&self) {
        self.links.drop_closed();
        self.reigns.drop_closed_connections();
    }

    pub(super) async fn exchange(
        self: &Arc<Self>,
        peer: &Peer,
        jobs: Vec<(Job, Payload)>,
    ) -> Vec<PackedOutcome> {
        let replica = &self.peers.replica;
        let count = jobs.len();
        let mut room = INLINE_BYTES_LIMIT;
        let extensions = jobs.iter().map(|(job, _)| job.extension).collect();
        let mut patience = replica.clock.timeouts.routed_timeout;
        if has_uploads(&jobs) {
            patience += REPLICATION_LIMIT;
        }
        let packed = |(job, commands)| (job, self.forwarding.pack(commands, &mut room));
        let jobs = jobs.into_iter().map(packed).collect();
        let request = RoutedRequest {
            clock: replica.clock.send_time(),
            flushed: replica.store.flushed(),
            jobs,
            extensions,
        };
        let reply = match request.send(peer, patience).await {
            Ok(reply) => reply,
            Err(error) if error.has_not_run() => {
                return (0..count)
                    .map(|_| Ok((JobResult::default(), Payload::Inline(Bytes::new()))))
                    .collect();
            }
            Err(_) => return Vec::new(),
        };
        replica.follow(reply.clock, Stamp::ZERO);
        reply.results
    }

    /// Answers a request by passing each job to `execute`. A refusal means that nothing was executed.
    pub(crate) async fn answer<F: Future<Output = JobResult>>(
        self: &Arc<Self>,
        from: &PeerInfo,
        RoutedRequest { clock, flushed, mut jobs, extensions }: RoutedRequest,
        execute: impl Fn(Job) -> F,
    ) -> Result<RoutedReply, RequestRefused> {
        let replica = &self.peers.replica;
        let peer = &self.peers.sender(from).map_err(unavailable)?;
        if jobs.len() > JOBS_LIMIT
            || jobs.iter().any(|(job, _)| usize::from(job.slot) >= crate::cluster::slot::SLOTS)
        {
            return Err(malformed("the request has too many jobs, or a slot that does not exist"));
        }
        let age = Duration::from_millis(replica.clock.now_ms().saturating_sub(clock.millis()));
        if age > replica.clock.timeouts.request_age_limit || self.predates_resumption(age) {
            return Err(unavailable("the request was sent too long ago"));
        }
        replica.follow(clock, flushed);
        jobs.iter_mut().zip(extensions).for_each(|((job, _), extension)| job.extension = extension);
        let arrived_at = Instant::now();
        let is_large = has_uploads(&jobs);
        let deadline = arrived_at + if is_large { REPLICATION_LIMIT } else { FETCH_LIMIT };
        let execute = &execute;
        let outcomes = join_all(jobs.into_iter().map(|(job, commands)| async move {
            let is_kept = matches!(commands, Payload::Kept(_));
            let Ok(commands) = self.forwarding.unpack(commands, peer).await else {
                return Ok(JobResult::default());
            };
            if is_kept && arrived_at.elapsed() >= FETCH_LIMIT {
                return Ok(JobResult::default());
            }
            let sender = (!job.is_relayed).then_some(from.incarnation);
            match self.primary(job.slot) {
                // The sender may be unable to reach the earlier candidate.
                Primary::Other(earlier) if !job.is_relayed && earlier.node() != peer.node() => {
                    let may_relay = self.state.read().primaries.may_relay(peer.node(), earlier.node());
                    if !may_relay && !matches!(job.kind, JobKind::Receipt(_)) {
                        return Ok(JobResult::default());
                    }
                    let job = Job { commands, is_relayed: true, ..job };
                    self.send_job(&earlier, job, Some((peer, deadline))).await
                }
                _ => Some(execute(Job { commands, sender, deadline: Some(deadline), ..job }).await)
                    .filter(|it| !it.is_void)
                    .ok_or(RouteError),
            }
        }))
        .await;
        // The sender's clients must see their own writes, even if the barrier has not waited for their node.
        if self.has_lagged_since(peer, arrived_at) {
            let large_write = is_large.then(|| replica.fanout.track_queued(peer.node())).flatten();
            Box::pin(self.await_lagging(peer)).await;
            // The outbox drops its reference when the writes are acknowledged, or when it is cleared.
            while large_write.as_ref().is_some_and(|tracker| Arc::weak_count(tracker) > 0)
                && is_transferring(peer, HOLD_LIMIT)
                && arrived_at.elapsed() < REPLICATION_LIMIT
            {
                self.await_change().await;
            }
        }
        let mut room = INLINE_BYTES_LIMIT;
        let mut packed = |mut result: JobResult| {
            let replies = self.forwarding.pack_replies(std::mem::take(&mut result.replies), &mut room);
            (result, replies)
        };
        let results = outcomes.into_iter().map(|outcome| outcome.map(&mut packed)).collect();
        Ok(RoutedReply { clock: replica.clock.send_time(), results })
    }
}

fn has_uploads(jobs: &[(Job, Payload)]) -> bool {
    jobs.iter().any(|(_, commands)| matches!(commands, Payload::Uploaded(_)))
}
