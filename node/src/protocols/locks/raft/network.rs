//! Sends the Raft library's messages to the other voters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{EmptyNode, RaftNetworkFactory, RaftNetworkV2};
use rand::RngExt;
use rumour_transport::Peer;
use tokio::time::{Instant, timeout};

use super::wire::{Append, Candidacy, Message, Meta, RaftRequest, Response, Vote, position};
use super::{CommitProgress, ELECTION_MS, Types};
use crate::base::lock_order::Mutex;
use crate::base::timeouts::{LAG_LIMIT, SILENCE_LIMIT, STALL_TIMEOUT};
use crate::cluster::lock_group::Image;
use crate::protocols::peers::{Peers, Probe, Rpc};

/// How long a message without data may take: the longest supported round trip, and as long again for the peer. It also
/// applies to votes, so that a node which could not keep its majority is not elected.
const HEARTBEAT_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(2);
const _: () = assert!(
    HEARTBEAT_TIMEOUT.as_millis() < ELECTION_MS.0 as u128,
    "the next heartbeat waits for one that hangs, and must be sent before the follower's election"
);
/// How long the news of a commit waits for the next entries, which carry it too.
const COMMIT_DELAY: Duration = Duration::from_millis(5);

/// The way to one other node of the group.
#[derive(Clone)]
pub(super) struct Link {
    peers: Arc<Peers>,
    progress: Arc<CommitProgress>,
    group: u64,
    to: u64,
    peer: Option<Peer>,
    /// The nodes whose latest append, on any of the library's links to them, took longer than a heartbeat may.
    slow: Arc<Mutex<BTreeSet<u64>>>,
}

impl Link {
    /// Returns the link that the others are copied from.
    pub(super) fn factory(peers: Arc<Peers>, progress: Arc<CommitProgress>, group: u64) -> Self {
        Self { peers, progress, group, to: 0, peer: None, slow: Arc::default() }
    }

    fn peer(&mut self) -> Result<&Peer, Unreachable<Types>> {
        self.peer = self.peer.take().filter(Peer::is_open).or_else(|| self.peers.by_incarnation(self.to));
        self.peer.as_ref().ok_or_else(|| Unreachable::from_string("the peer is not connected"))
    }

    /// Sends a message without data.
    async fn send(&mut self, message: Message) -> Result<Response, Unreachable<Types>> {
        let request = RaftRequest { group: self.group, to: self.to, message };
        request.send(self.peer()?, HEARTBEAT_TIMEOUT).await.map_err(Unreachable::from_string)
    }

    /// Sends a message that may take any time, unless it makes no progress for `stall`.
    async fn transfer(&mut self, message: Message, stall: Duration) -> Result<Response, Unreachable<Types>> {
        let request = RaftRequest { group: self.group, to: self.to, message };
        Box::pin(request.transfer(self.peer()?, stall)).await.map_err(Unreachable::from_string)
    }

    /// Sends an append, unless the round trip is too long. It would then renew the follower's lease, and now and then
    /// this node's, which prevents elections but serves few requests.
    async fn append(&mut self, message: Message, has_entries: bool) -> Result<Response, Unreachable<Types>> {
        let was_slow = self.slow.lock().contains(&self.to);
        if was_slow && !is_quick(self.peer()?).await {
            return Err(Unreachable::from_string("the round trip is too long"));
        }
        let began = Instant::now();
        let response =
            if has_entries { self.transfer(message, SILENCE_LIMIT).await } else { self.send(message).await };
        if began.elapsed() >= HEARTBEAT_TIMEOUT {
            self.slow.lock().insert(self.to);
        } else if was_slow {
            self.slow.lock().remove(&self.to);
        }
        response
    }

    async fn ask_for_vote(&mut self, message: Message) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send(message).await?.into_vote().ok_or_else(unexpected)?)
    }

    async fn send_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Image>,
    ) -> Result<SnapshotResponse<Types>, Unreachable<Types>> {
        let transfer = self.peers.rng.lock().random();
        let Image { parts, is_partial } = snapshot.snapshot;
        let count = parts.len();
        for (index, part) in parts.into_iter().enumerate() {
            self.transfer(Message::SnapshotPart { transfer, index, part }, SILENCE_LIMIT).await?;
        }
        let vote = Vote::of(vote);
        let meta = Meta::of(&snapshot.meta);
        match self
            .transfer(Message::Snapshot { transfer, count, is_partial, vote, meta }, STALL_TIMEOUT)
            .await?
        {
            Response::Vote(vote) => Ok(SnapshotResponse::new(vote.into_raft())),
            _ => Err(unexpected()),
        }
    }
}

fn unexpected() -> Unreachable<Types> {
    Unreachable::from_string("the response does not match the request")
}

/// Omits a request without entries if another follows soon. The library sends one after each commit, and the
/// next entries would wait for its round trip. Only the leader answers clients, so followers can apply late.
fn without_bare_commits(
    requests: impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendEntriesRequest<Types>> {
    Box::pin(stream::unfold(requests.fuse(), |mut requests| async {
        let mut request = requests.next().await?;
        let replace = async {
            while request.entries.is_empty() {
                request = requests.next().await?;
            }
            Some(())
        };
        // A heartbeat is alone in its stream, so it is sent at once.
        let _ = timeout(COMMIT_DELAY, replace).await;
        Some((request, requests))
    }))
}

/// Returns whether the round trip to a peer is short enough for one of the two to lead the other.
pub(super) async fn is_quick(peer: &Peer) -> bool {
    Probe.send(peer, HEARTBEAT_TIMEOUT).await.is_ok()
}

impl RaftNetworkFactory<Types> for Link {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &EmptyNode) -> Self {
        Self { to, ..self.clone() }
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Image;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let has_entries = !request.entries.is_empty();
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let message = Message::Append { append: Append::of(request), can_commit: self.progress.is_recent() };
        Ok(self.append(message, has_entries).await?.into_append(previous, last).ok_or_else(unexpected)?)
    }

    fn stream_append<'s, S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    {
        stream_append_sequential(self, without_bare_commits(requests), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(Message::Vote(Candidacy::of(&request))).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(Message::PreVote(Candidacy::of(&request))).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let vote = Vote::of(*request.from_leader());
        let last = request.last_log_id().copied().map(position);
        self.send(Message::Transfer { vote, successor: *request.to_node_id(), last }).await?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Image>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot) => Ok(sent?),
        }
    }
}
