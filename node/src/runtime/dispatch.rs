//! Routes each request of a peer to the service that answers it.

use std::sync::Arc;

use bytes::Bytes;
use rumour_transport::{PeerInfo, RequestRefused};

use super::Runtime;
use super::clocks::{ReadClock, ReadTime};
use super::configuration::{AsksForAll, Spanned};
use super::connections::Greeting;
use super::control::FiguresRequest;
use super::forget::Forgotten;
use super::lite::WatchShortages;
use super::settling::Settle;
use super::silent_seeds::ForgetSeed;
use super::stop::{Goodbye, KeepDialing, PausePops};
use crate::api::cache;
use crate::cluster::agreement;
use crate::cluster::configuration::{Candidacy, ClusterState, LeaseRequest, Maintenance, StopNotice};
use crate::protocols::anti_entropy::{
    BacklogNotice, DebtOffer, IncludeWrite, OutlineRequest, PullDifference, Purge, Settlement,
    SyncDifference, SyncRequest, TurnQuery,
};
use crate::protocols::clients::{ClientRequest, ReplicaLookup};
use crate::protocols::eviction::{HotKeysRequest, ReadHints};
use crate::protocols::forwarding::{
    AwaitDelivery, AwaitReplication, Execute, Executed, ForwardedOutcome, HasMerged, KeepPayload,
    PayloadPart, UploadPart, Work,
};
use crate::protocols::inspection::{DescribeKeys, NameKeys, SlotDigests, SlotVersions};
use crate::protocols::invalidation::Invalidated;
use crate::protocols::invalidation::flush::ConfirmFlush;
use crate::protocols::libraries::{LibraryChange, LibraryExchange};
use crate::protocols::loading::LoadRequest;
use crate::protocols::locks::{GroupRequest, RaftRequest, RelayedRequest};
#[cfg(feature = "scripts")]
use crate::protocols::long_scripts::Kill;
use crate::protocols::peers::{Incoming, Probe, Rpc, Serve};
use crate::protocols::progress::{Confirm, LastConfirmation, MergedRequest};
use crate::protocols::pubsub::{Broadcast, Census, EventSetting, Received, ReceivedQuery};
use crate::protocols::rate_limits::RateLimitCounts;
use crate::protocols::reads::{
    DifferenceRequest, ExportRequest, ListRequest, PositionsRequest, Prompt, PullRequest, ReadRequest,
    TransferQuery,
};
use crate::protocols::routing::{
    AvailabilityQuery, AwaitHolders, CompressedAnnouncement, EnterReign, Heartbeat, Job, JobKind, JobResult,
    PassReceipts, ReignDigests, ReignEntries, ReignQuery, ReignVersions, RoutedReply, RoutedRequest, Seal,
};
use crate::protocols::scripts::ScriptRequest;
use crate::protocols::waiting::WaiterReport;
use crate::replica::progress::DeliveryRequest;
use crate::replica::snapshot::protocol;
use crate::replica::tracking::subscriptions::Poll;

impl Runtime {
    /// Returns whether the answer to a request of this kind takes so little work that it needs no task.
    pub(super) fn is_brief(kind: u8) -> bool {
        matches!(kind, ReadRequest::KIND | PositionsRequest::KIND | Execute::KIND)
    }

    /// Returns whether a request of this kind may merge its sender's entries after a wait.
    pub(super) fn merges_entries(kind: u8) -> bool {
        matches!(kind, SyncRequest::KIND | PullDifference::KIND | PullRequest::KIND)
    }

    /// Two requests with the same kind make a pattern unreachable, which fails the lints.
    pub(super) async fn dispatch(
        self: &Arc<Self>,
        from: &PeerInfo,
        kind: u8,
        body: Bytes,
    ) -> Result<Bytes, RequestRefused> {
        let services = &self.services;
        let request = Incoming::new(&services.peers, from, kind, body, !self.snapshots.awaits_snapshot())?;
        match request.kind {
            Probe::KIND => request.serve::<Probe>(&services.peers).await,
            Greeting::KIND => request.serve::<Greeting>(self).await,
            ReadTime::KIND => request.serve::<ReadTime>(&services.peers).await,
            ReadClock::KIND => request.serve::<ReadClock>(&services.peers).await,
            StopNotice::KIND => request.serve::<StopNotice>(self).await,
            Goodbye::KIND => request.serve::<Goodbye>(self).await,
            KeepDialing::KIND => request.serve::<KeepDialing>(self).await,
            ClusterState::KIND => request.serve::<ClusterState>(self).await,
            agreement::Request::KIND => request.serve::<agreement::Request>(self).await,
            Candidacy::KIND => request.serve::<Candidacy>(self).await,
            LeaseRequest::KIND => request.serve::<LeaseRequest>(self).await,
            AsksForAll::KIND => request.serve::<AsksForAll>(self).await,
            Spanned::KIND => request.serve::<Spanned>(self).await,
            ForgetSeed::KIND => request.serve::<ForgetSeed>(self).await,
            Forgotten::KIND => request.serve::<Forgotten>(self).await,
            Maintenance::KIND => request.serve::<Maintenance>(self).await,
            FiguresRequest::KIND => request.serve::<FiguresRequest>(self).await,
            protocol::Request::KIND => request.serve::<protocol::Request>(&self.snapshots).await,
            SlotDigests::KIND => request.serve::<SlotDigests>(&services.peers).await,
            SlotVersions::KIND => request.serve::<SlotVersions>(&services.peers).await,
            NameKeys::KIND => request.serve::<NameKeys>(&services.peers).await,
            DescribeKeys::KIND => request.serve::<DescribeKeys>(&services.peers).await,
            ReadRequest::KIND => request.serve::<ReadRequest>(&services.reads).await,
            PositionsRequest::KIND => request.serve::<PositionsRequest>(&services.reads).await,
            Prompt::KIND => request.serve::<Prompt>(&services.reads).await,
            PullRequest::KIND => request.serve::<PullRequest>(&services.reads).await,
            TransferQuery::KIND => request.serve::<TransferQuery>(&services.reads).await,
            ListRequest::KIND => request.serve::<ListRequest>(&services.reads).await,
            ExportRequest::KIND => request.serve::<ExportRequest>(&services.reads).await,
            Invalidated::KIND => request.serve::<Invalidated>(&services.invalidation).await,
            ConfirmFlush::KIND => request.serve::<ConfirmFlush>(&services.invalidation).await,
            LoadRequest::KIND => request.serve::<LoadRequest>(&services.loading).await,
            Poll::KIND => request.serve::<Poll>(&services.tracking).await,
            RateLimitCounts::KIND => request.serve::<RateLimitCounts>(&services.rate_limits).await,
            SyncRequest::KIND => request.serve::<SyncRequest>(&services.sync).await,
            Settlement::KIND => request.serve::<Settlement>(&services.sync).await,
            TurnQuery::KIND => request.serve::<TurnQuery>(&services.sync).await,
            BacklogNotice::KIND => request.serve::<BacklogNotice>(&services.sync).await,
            OutlineRequest::KIND => request.serve::<OutlineRequest>(&services.sync).await,
            SyncDifference::KIND => request.serve::<SyncDifference>(&services.sync).await,
            PullDifference::KIND => request.serve::<PullDifference>(&services.sync).await,
            DifferenceRequest::KIND => request.serve::<DifferenceRequest>(&services.reads).await,
            IncludeWrite::KIND => request.serve::<IncludeWrite>(&services.sync).await,
            DebtOffer::KIND => request.serve::<DebtOffer>(&services.sync).await,
            <Purge>::KIND => request.serve::<Purge>(&services.sync).await,
            Confirm::KIND => request.serve::<Confirm>(&services.progress).await,
            LastConfirmation::KIND => request.serve::<LastConfirmation>(&services.progress).await,
            WatchShortages::KIND => request.serve::<WatchShortages>(self).await,
            Settle::KIND => request.serve::<Settle>(self).await,
            DeliveryRequest::KIND => request.serve::<DeliveryRequest>(&services.progress).await,
            MergedRequest::KIND => request.serve::<MergedRequest>(&services.progress).await,
            ReadHints::KIND => request.serve::<ReadHints>(&services.eviction).await,
            HotKeysRequest::KIND => request.serve::<HotKeysRequest>(&services.eviction).await,
            RaftRequest::KIND => request.serve::<RaftRequest>(&services.locks).await,
            RelayedRequest::KIND => request.serve::<RelayedRequest>(&services.locks).await,
            GroupRequest::KIND => request.serve::<GroupRequest>(&services.locks).await,
            Execute::KIND => Ok(self.count_reply(request.serve::<Execute>(self).await?)),
            AwaitDelivery::KIND => request.serve::<AwaitDelivery>(&services.forwarding).await,
            HasMerged::KIND => request.serve::<HasMerged>(&services.forwarding).await,
            AwaitReplication::KIND => request.serve::<AwaitReplication>(self).await,
            CompressedAnnouncement::KIND => request.serve::<CompressedAnnouncement>(&services.routing).await,
            AvailabilityQuery::KIND => request.serve::<AvailabilityQuery>(&services.routing).await,
            Heartbeat::KIND => request.serve::<Heartbeat>(&services.routing).await,
            Broadcast::KIND => request.serve::<Broadcast>(&services.pubsub).await,
            ClientRequest::KIND => request.serve::<ClientRequest>(&services.clients).await,
            ReplicaLookup::KIND => request.serve::<ReplicaLookup>(&services.clients).await,
            Census::KIND => request.serve::<Census>(&services.pubsub).await,
            EventSetting::KIND => request.serve::<EventSetting>(&services.pubsub).await,
            Received::KIND => request.serve::<Received>(&services.pubsub).await,
            ReceivedQuery::KIND => request.serve::<ReceivedQuery>(&services.pubsub).await,
            WaiterReport::KIND => request.serve::<WaiterReport>(&services.waiting).await,
            PausePops::KIND => request.serve::<PausePops>(self).await,
            AwaitHolders::KIND => request.serve::<AwaitHolders>(self).await,
            LibraryChange::KIND => request.serve::<LibraryChange>(&services.libraries).await,
            LibraryExchange::KIND => request.serve::<LibraryExchange>(&services.libraries).await,
            #[cfg(feature = "scripts")]
            Kill::KIND => request.serve::<Kill>(&services.long_scripts).await,
            ScriptRequest::KIND => request.serve::<ScriptRequest>(&services.scripts).await,
            RoutedRequest::KIND => request.serve::<RoutedRequest>(self).await,
            ReignQuery::KIND => request.serve::<ReignQuery>(&services.routing).await,
            Seal::KIND => request.serve::<Seal>(&services.routing).await,
            EnterReign::KIND => request.serve::<EnterReign>(&services.routing).await,
            ReignDigests::KIND => request.serve::<ReignDigests>(&services.routing).await,
            ReignVersions::KIND => request.serve::<ReignVersions>(&services.routing).await,
            ReignEntries::KIND => request.serve::<ReignEntries>(&services.routing).await,
            PassReceipts::KIND => request.serve::<PassReceipts>(&services.routing).await,
            UploadPart::KIND => request.serve::<UploadPart>(&services.forwarding).await,
            KeepPayload::KIND => request.serve::<KeepPayload>(&services.forwarding).await,
            PayloadPart::KIND => request.serve::<PayloadPart>(&services.forwarding).await,
            _ => Err(request.unknown()),
        }
    }

    async fn execute_job(self: &Arc<Self>, job: Job) -> JobResult {
        match job.kind {
            JobKind::Receipt(query) => Box::pin(self.services.routing.answer_query(query, job.slot)).await,
            JobKind::Call => Box::pin(cache::execute_routed(self.engine(), job)).await,
            JobKind::List => {
                self.replica.await_growth().await;
                Box::pin(self.engine().execute_list_job(job)).await
            }
            #[cfg(feature = "redis")]
            JobKind::Redis | JobKind::RedisWith(_) => self.answerer().execute_job(job).await,
            // Only a relay can bring such a job here. Its sender chooses a primary again.
            #[cfg(not(feature = "redis"))]
            JobKind::Redis | JobKind::RedisWith(_) => JobResult::default(),
        }
    }

    /// Charges a reply to the memory for the Redis port's buffers until it has been sent. The outcome of an update must
    /// be sent even if that memory is used up.
    fn count_reply(self: &Arc<Self>, reply: Bytes) -> Bytes {
        #[cfg(feature = "redis")]
        let reply = self.answerer().count(reply.clone()).unwrap_or(reply);
        reply
    }

    #[cfg(feature = "redis")]
    pub(super) fn answerer(self: &Arc<Self>) -> &crate::ports::redis::QueryExecutor {
        self.answerer.get_or_init(|| crate::ports::redis::QueryExecutor::new(self.engine()))
    }
}

/// The runtime answers these requests itself, because no service may import the Redis commands or the Rust API.
impl Serve<Execute> for Runtime {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, request: Execute) -> Result<Executed, RequestRefused> {
        let sent = request.clock;
        #[cfg(feature = "redis")]
        let has_updates = request.has_updates;
        let execute = |work, commands| async move {
            match work {
                Work::Call => {
                    let reply = Box::pin(cache::execute_forwarded(self.engine(), commands, sent)).await;
                    reply.map_or_default(ForwardedOutcome::single)
                }
                #[cfg(feature = "redis")]
                work => {
                    self.answerer()
                        .execute_forwarded(from.incarnation, sent, work, commands, has_updates)
                        .await
                }
                #[cfg(not(feature = "redis"))]
                _ => (Vec::new(), Bytes::new()),
            }
        };
        self.services.forwarding.answer(from, request, execute).await
    }
}

impl Serve<AwaitReplication> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: AwaitReplication) -> Result<(), RequestRefused> {
        self.services.routing.await_members().await;
        Ok(())
    }
}

impl Serve<RoutedRequest> for Runtime {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: RoutedRequest,
    ) -> Result<RoutedReply, RequestRefused> {
        self.services.routing.answer(from, request, |job| self.execute_job(job)).await
    }
}

impl Serve<AwaitHolders> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: AwaitHolders) -> Result<u32, RequestRefused> {
        Ok(self.engine().count_holders(request).await)
    }
}
