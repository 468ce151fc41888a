//! One node's part in one generation of the Raft group. Only this folder knows the Raft library.

mod network;
mod quiet;
mod storage;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::TransferLeaderRequest;
use openraft::type_config::alias::{StoredMembershipOf, VoteOf};
use openraft::{
    ChangeMembers, Config, EmptyNode, Precondition, Raft, RaftMetrics, ReadPolicy, Snapshot, SnapshotPolicy,
};
use rumour_transport::Peer;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::base::lock_order::Mutex;
use crate::cluster::lock_group::command::{Applied, Command};
use crate::cluster::lock_group::recovery::Sealed;
use crate::cluster::lock_group::{Image, Machine, STATE_BYTES_LIMIT, State};
use crate::protocols::peers::Peers;
use network::{Link, is_quick};
use quiet::{Quiet, QuietRuntime};
use storage::Storage;
pub(crate) use wire::RaftRequest;
pub(super) use wire::{Message, Response};

openraft::declare_raft_types!(pub(super) Types: D = Command, R = Applied, Node = EmptyNode, AsyncRuntime = QuietRuntime);

/// The time between heartbeats. The library sends a voter the next one only after the previous one has returned.
const HEARTBEAT_MS: u64 = 250;
/// A follower starts an election once the longer of these times and a random one between them have passed.
const ELECTION_MS: (u64, u64) = (750, 1_000);
const _: () = assert!(ELECTION_MS.0 >= 3 * HEARTBEAT_MS, "the library advises three heartbeats per timeout");
const _: () = assert!(2 * ELECTION_MS.1 <= 2_000, "a failover of 3 s must leave time to find the new leader");
/// How long a response counts as a sign that a node is reachable.
const RESPONSE_AGE: Duration = Duration::from_millis(ELECTION_MS.1);
/// The number of entries that a follower may lack, and still count as current.
const LAG_LIMIT: u64 = 1_000;
/// The size of the log beyond which all applied entries are purged.
const LOG_BYTES_LIMIT: usize = 32 << 20;
/// How long a leader sends nothing after it has lost its majority. The followers that it still reaches would otherwise
/// refuse to vote for a successor. It covers an election, and a second for the last heartbeat.
const QUIET_MS: u64 = 3 * ELECTION_MS.1;

/// The time of the last evidence that the group can commit, or is on its way to that.
#[derive(Debug)]
pub(super) struct CommitProgress(Mutex<Instant>);

impl CommitProgress {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    pub(super) fn note(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Counts the wait for `transfer` as progress. It must end by itself once the other side is gone.
    pub(super) async fn during<T>(&self, transfer: impl Future<Output = T>) -> T {
        let mut transfer = pin!(transfer);
        // A transfer to a dead node fails sooner.
        let mut wait = 3 * RESPONSE_AGE;
        loop {
            if let Ok(done) = timeout(wait, transfer.as_mut()).await {
                return done;
            }
            self.note();
            wait = RESPONSE_AGE;
        }
    }

    pub(super) fn age(&self) -> Duration {
        self.0.lock().elapsed()
    }

    pub(super) fn is_recent(&self) -> bool {
        self.age() < 2 * RESPONSE_AGE
    }
}

/// The reason why an entry is not known to be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The entry was not appended, and never takes effect.
    NotExecuted,
    Unknown,
}

/// A running Raft node, which may also be a learner.
pub(super) struct Voter {
    /// The number of the generation.
    pub(super) group: u64,
    raft: Raft<Types, Storage>,
    storage: Storage,
    progress: Arc<CommitProgress>,
    quiet: Quiet,
    /// The number and the parts of the snapshot that is being received.
    incoming: Mutex<(u64, Vec<Bytes>)>,
    /// When this node last took an append.
    appended_at: Mutex<Instant>,
    pub(super) stop: CancellationToken,
}

impl Voter {
    /// Starts a node that keeps about `log_entries` applied entries for followers that lag.
    pub(super) async fn start(
        peers: &Arc<Peers>,
        progress: &Arc<CommitProgress>,
        group: u64,
        log_entries: u64,
    ) -> io::Result<Self> {
        let config = Config {
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout_min: ELECTION_MS.0,
            election_timeout_max: ELECTION_MS.1,
            enable_pre_vote: Some(true),
            quorum_loss_probe_interval: Some(QUIET_MS),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(log_entries.div_ceil(4)),
            max_in_snapshot_log_to_keep: log_entries,
            backoff: Some("50ms 100ms 200ms ...250ms".to_owned()),
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(io::Error::other)?);
        let storage = Storage::new(peers.replica.clone());
        let links = Link::factory(peers.clone(), progress.clone(), group);
        let raft = Raft::new(peers.me.incarnation, config, links, storage.clone(), storage.clone());
        let quiet = Quiet::new();
        let stop = peers.stop.child_token();
        let raft = quiet.run(raft).await.map_err(io::Error::other)?;
        let running = raft.clone();
        let stopped = stop.clone();
        // The library's tasks do not end with the node by themselves.
        tokio::spawn(quiet.run(async move {
            stopped.cancelled().await;
            running.shutdown().await
        }));
        Ok(Self {
            group,
            raft,
            storage,
            progress: progress.clone(),
            quiet,
            incoming: Mutex::default(),
            appended_at: Mutex::new(Instant::now()),
            stop,
        })
    }

    /// Begins the log. All first voters of a generation do so with the same set.
    pub(super) async fn initialize(&self, voters: BTreeSet<u64>) {
        // This fails if another first voter has already reached this node.
        let _ = self.quiet.run(self.raft.initialize(voters)).await;
    }

    /// Stops permanently. Returns once the log can no longer change.
    pub(super) async fn shut_down(&self) {
        self.stop.cancel();
        // The library reports no errors here.
        let _ = self.quiet.run(self.raft.shutdown()).await;
    }

    /// Returns the end of the log, and the state after all of it.
    pub(super) fn replay(&self) -> io::Result<(Sealed, Option<Image>)> {
        self.storage.replay()
    }

    /// Calls `read` with the state machine and the steady time.
    pub(super) fn machine<R>(&self, read: impl FnOnce(&Machine, u64) -> R) -> R {
        let memory = self.storage.memory.lock();
        read(&memory.machine, self.storage.now_ms())
    }

    /// Calls `change` with the state and the steady time. It must change only the timers, which are this voter's own.
    pub(super) fn change_timers(&self, change: impl FnOnce(&mut State, u64)) -> Option<()> {
        let mut memory = self.storage.memory.lock();
        change(memory.machine.state_mut()?, self.storage.now_ms());
        Some(())
    }

    pub(super) fn has_state(&self) -> bool {
        self.machine(|machine, _| machine.state().is_some())
    }

    /// Returns the index of the last applied entry, and the latest token after it.
    pub(super) fn last_applied(&self) -> Option<(u64, u64)> {
        let memory = self.storage.memory.lock();
        Some((memory.applied?.index, memory.machine.state()?.token()))
    }

    /// Returns the signal for newly applied entries.
    pub(super) fn applied(&self) -> &Notify {
        &self.storage.applied
    }

    fn metrics<R>(&self, read: impl FnOnce(&RaftMetrics<Types>) -> R) -> R {
        read(&self.raft.metrics().borrow_watched())
    }

    pub(super) fn has_failed(&self) -> bool {
        self.metrics(|metrics| metrics.running_state.is_err())
    }

    pub(super) fn leader(&self) -> Option<u64> {
        self.metrics(|metrics| metrics.current_leader)
    }

    /// Returns whether this node leads, and a majority has recently responded to it.
    pub(super) fn leads(&self) -> bool {
        self.metrics(|metrics| {
            // The library counts only responses, and the only voter gets none.
            let is_only_voter = metrics.membership_config.membership().voter_ids().eq([metrics.id]);
            let has_majority = metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < RESPONSE_AGE);
            metrics.state.is_leader() && (is_only_voter || has_majority)
        })
    }

    /// Returns the nodes that have recently responded to this leader and have nearly all of its log.
    pub(super) fn current_nodes(&self) -> BTreeSet<u64> {
        self.metrics(|metrics| {
            let responded = |node: &u64| {
                (*metrics.heartbeat.as_ref()?.get(node)?).filter(|at| at.elapsed() < RESPONSE_AGE)
            };
            let is_near = |index: u64| metrics.last_log_index <= Some(index + LAG_LIMIT);
            let matched = metrics
                .replication
                .iter()
                .flatten()
                .filter(|(_, last)| last.is_some_and(|last| is_near(last.index)));
            matched
                .map(|(node, _)| *node)
                .filter(|node| responded(node).is_some())
                .chain([metrics.id])
                .collect()
        })
    }

    fn own_vote(&self) -> VoteOf<Types> {
        self.metrics(|metrics| metrics.vote)
    }

    fn membership(&self) -> Arc<StoredMembershipOf<Types>> {
        self.metrics(|metrics| metrics.membership_config.clone())
    }

    /// Returns whether the last membership in the log has exactly these voters.
    pub(super) fn has_voters(&self, voters: &BTreeSet<u64>) -> bool {
        self.membership().membership().get_joint_config() == std::slice::from_ref(voters)
    }

    /// Waits for `work` until this node has lost its majority. A large entry may take any time to cross a link.
    async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            match timeout(RESPONSE_AGE, work.as_mut()).await {
                Ok(done) => return Some(done),
                Err(_) => self.leads().then_some(())?,
            }
        }
    }

    /// Appends an entry, and returns its result once it is committed and applied.
    pub(super) async fn write(&self, command: Command) -> Result<Applied, Failure> {
        match self.while_leading(self.raft.client_write(command)).await.ok_or(Failure::Unknown)? {
            Ok(written) => Ok(written.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(Failure::NotExecuted),
            // Another leader may commit even an entry that this node has discarded.
            Err(_) => Err(Failure::Unknown),
        }
    }

    /// Returns whether the state machine has everything that was committed before the call. This asks a
    /// majority, because a leader that was suspended cannot tell from its own clock that it has been replaced.
    pub(super) async fn confirm_leadership(&self) -> bool {
        matches!(self.while_leading(self.raft.ensure_linearizable(ReadPolicy::ReadIndex)).await, Some(Ok(_)))
    }

    pub(super) async fn transfer_leadership(&self, to: u64) {
        // This fails only if the node has stopped.
        let _ = self.raft.trigger().transfer_leader(to).await;
    }

    /// Makes exactly these nodes learners, apart from those that vote.
    pub(super) async fn teach(&self, nodes: &BTreeSet<u64>) -> Option<()> {
        let stored = self.membership();
        let unwanted = BTreeSet::from_iter(
            stored.membership().non_write_voter_ids().filter(|node| !nodes.contains(node)),
        );
        let new = nodes.iter().filter(|node| stored.get_node(node).is_none());
        let new = BTreeMap::from_iter(new.map(|node| (*node, EmptyNode {})));
        if !unwanted.is_empty() {
            self.quiet
                .run(self.raft.change_membership(ChangeMembers::RemoveNodes(unwanted), false))
                .await
                .ok()?;
        }
        if !new.is_empty() {
            self.quiet.run(self.raft.change_membership(ChangeMembers::AddNodes(new), false)).await.ok()?;
        }
        Some(())
    }

    /// Changes the voters as this revision of the record announces. Returns `None` unless that is committed.
    pub(super) async fn change_voters(&self, revision: u64, next: BTreeSet<u64>) -> Option<()> {
        self.teach(&next).await?;
        let unchanged =
            Precondition::LastMembershipLogId { last_membership_log_id: *self.membership().log_id() };
        // A new leader may have an older record than its predecessor, and must not undo a later change.
        (self.write(Command::Revision(revision)).await == Ok(Applied::Done)).then_some(())?;
        self.quiet.run(self.raft.change_membership_if(next, false, [unchanged])).await.ok().map(drop)
    }

    /// Purges the log if large entries have made it too long. The first entry is always purged, so that a new voter
    /// gets a snapshot with the remaining time of each lease, and does not start the leases anew from the log.
    pub(super) async fn limit_log(&self) {
        let through = {
            let memory = self.storage.memory.lock();
            let first = (memory.purged.is_none() && memory.machine.state().is_some()).then_some(0);
            memory
                .applied
                .filter(|_| memory.log_bytes > LOG_BYTES_LIMIT)
                .map(|applied| applied.index)
                .or(first)
        };
        if let Some(through) = through {
            // These fail only if the node has stopped. The purge goes only as far as the last snapshot.
            let _ = self.raft.trigger().snapshot().await;
            let _ = self.raft.trigger().purge_log(through).await;
        }
    }

    /// Handles another voter's message. Returns `None` if this node has stopped, or lacks a snapshot's parts.
    pub(super) async fn handle(&self, from: &Peer, message: Message) -> Option<Response> {
        if matches!(message, Message::Append { .. }) {
            // An append that was slow to arrive would postpone the election that replaces its sender.
            let is_late = self.appended_at.lock().elapsed() >= RESPONSE_AGE;
            (!is_late || is_quick(from).await).then_some(())?;
            *self.appended_at.lock() = Instant::now();
        }
        self.quiet.run(self.respond(message)).await
    }

    async fn respond(&self, message: Message) -> Option<Response> {
        Some(match message {
            Message::Append { append, can_commit } => {
                let request = append.into_raft();
                let last = request.last_log_id();
                let response = Response::of_append(&self.raft.append_entries(request).await.ok()?, last);
                if can_commit && !matches!(response, Response::Vote(_)) {
                    self.progress.note();
                }
                response
            }
            Message::Vote(candidacy) => {
                let request = candidacy.into_raft(self.own_vote());
                Response::of_vote(&self.raft.vote(request).await.ok()?)
            }
            Message::PreVote(candidacy) => {
                let request = candidacy.into_raft(self.own_vote());
                Response::of_vote(&self.raft.pre_vote(request).await.ok()?)
            }
            Message::Transfer { vote, successor, last } => {
                let request = TransferLeaderRequest::new(vote.into_raft(), successor, last.map(wire::log_id));
                self.raft.handle_transfer_leader(request).await.ok()?.ok()?;
                Response::Accepted
            }
            Message::SnapshotPart { transfer, index, part } => self.receive_part(transfer, index, part)?,
            Message::Snapshot { transfer, count, is_partial, vote, meta } => {
                let (received, parts) = std::mem::take(&mut *self.incoming.lock());
                (count == 0 || (received, parts.len()) == (transfer, count)).then_some(())?;
                let image = Image { parts: parts.into_iter().take(count).collect(), is_partial };
                let snapshot = Snapshot { meta: meta.into_raft(), snapshot: image };
                let response = self.raft.install_full_snapshot(vote.into_raft(), snapshot).await.ok()?;
                Response::Vote(wire::Vote::of(response.vote))
            }
        })
    }

    fn receive_part(&self, transfer: u64, index: usize, part: Bytes) -> Option<Response> {
        let mut incoming = self.incoming.lock();
        if index == 0 {
            *incoming = (transfer, Vec::new());
        }
        // Sessions are outside the limit of the state.
        let has_room = incoming.1.iter().map(Bytes::len).sum::<usize>() < 4 * STATE_BYTES_LIMIT;
        ((incoming.0, incoming.1.len()) == (transfer, index) && has_room).then_some(())?;
        incoming.1.push(part);
        Some(Response::Accepted)
    }
}
