//! Sends the Raft library's messages to the other voters.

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
use openraft::{EmptyNode, EntryPayload, RaftNetworkFactory, RaftNetworkV2};
use rand::RngExt;
use rumour_transport::Peer;
use tokio::time::timeout;

use super::wire::{Append, Candidacy, Message, Meta, RaftRequest, Response, Vote, position};
use super::{CommitProgress, ELECTION_MS, Types, time_for};
use crate::base::timeouts::{LAG_LIMIT, STALL_TIMEOUT};
use crate::cluster::lock_group::Image;
use crate::protocols::peers::{Peers, Rpc};

/// How long the receiver may take to install a snapshot.
const INSTALL_TIMEOUT: Duration = STALL_TIMEOUT;
/// How long a request without entries may take: the longest supported round trip, and as long again for the peer.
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
}

impl Link {
    /// Returns the link that the others are copied from.
    pub(super) fn factory(peers: Arc<Peers>, progress: Arc<CommitProgress>, group: u64) -> Self {
        Self { peers, progress, group, to: 0, peer: None }
    }

    async fn send(&mut self, message: Message, timeout: Duration) -> Result<Response, Unreachable<Types>> {
        self.peer = self.peer.take().filter(Peer::is_open).or_else(|| self.peers.by_incarnation(self.to));
        let peer = self.peer.as_ref().ok_or_else(|| Unreachable::from_string("the peer is not connected"))?;
        let request = RaftRequest { group: self.group, to: self.to, message };
        // No lease depends on the reply to a part, so it may take any time while it makes progress.
        let response = if matches!(request.message, Message::SnapshotPart { .. }) {
            Box::pin(request.transfer(peer, timeout)).await
        } else {
            request.send(peer, timeout).await
        };
        response.map_err(Unreachable::from_string)
    }

    async fn ask_for_vote(&mut self, message: Message) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send(message, time_for(0)).await?.into_vote().ok_or_else(unexpected)?)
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
            let timeout = time_for(part.len());
            self.send(Message::SnapshotPart { transfer, index, part }, timeout).await?;
        }
        let vote = Vote::of(vote);
        let meta = Meta::of(&snapshot.meta);
        match self
            .send(Message::Snapshot { transfer, count, is_partial, vote, meta }, INSTALL_TIMEOUT)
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
        // The library suggests its heartbeat interval, which is too short for large entries.
        let bytes = request.entries.iter().map(|entry| match &entry.payload {
            EntryPayload::Normal(command) => command.bytes(),
            _ => 0,
        });
        let timeout = if request.entries.is_empty() { HEARTBEAT_TIMEOUT } else { time_for(bytes.sum()) };
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let message = Message::Append { append: Append::of(request), can_commit: self.progress.is_recent() };
        Ok(self.send(message, timeout).await?.into_append(previous, last).ok_or_else(unexpected)?)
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
        self.send(Message::Transfer { vote, successor: *request.to_node_id(), last }, time_for(0)).await?;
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
