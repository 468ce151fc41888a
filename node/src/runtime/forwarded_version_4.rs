//! Answers the commands that nodes of wire version 4 forward.

use std::sync::Arc;

use rumour_crdt::Hlc;
use rumour_transport::{PeerInfo, RequestRefused};

use super::Runtime;
use crate::peers::{Serve, unavailable};
#[cfg(feature = "redis")]
use crate::services::forwarding::COMMANDS_LIMIT;
use crate::services::forwarding::version_4::{
    Forward, ForwardReply, ForwardUpdates, QueryReply, QueryRequest,
};

impl Serve<QueryRequest> for Runtime {
    #[cfg(feature = "redis")]
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: QueryRequest,
    ) -> Result<QueryReply, RequestRefused> {
        let QueryRequest { clock, flushed, resp3, commands } = request;
        if commands.len() > COMMANDS_LIMIT {
            return Err(crate::peers::malformed("the query has too many commands"));
        }
        self.replica.follow(clock, flushed);
        let replies = self.answerer().answer(commands, resp3).await;
        Ok(QueryReply { clock: self.replica.clock.send_time(), replies })
    }

    #[cfg(not(feature = "redis"))]
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: QueryRequest) -> Result<QueryReply, RequestRefused> {
        Err(unavailable("this node was built without Redis commands"))
    }
}

impl Serve<Forward> for Runtime {
    #[cfg(feature = "redis")]
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: Forward) -> Result<ForwardReply, RequestRefused> {
        let Forward { clock, flushed, resp3, commands } = request;
        self.replica.follow(clock, flushed);
        let (outcomes, replies) = self.answerer().answer_short(commands, resp3, COMMANDS_LIMIT);
        Ok(ForwardReply { clock: self.replica.clock.send_time(), outcomes, replies })
    }

    #[cfg(not(feature = "redis"))]
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: Forward) -> Result<ForwardReply, RequestRefused> {
        Err(unavailable("this node was built without Redis commands"))
    }
}

impl Serve<ForwardUpdates> for Runtime {
    #[cfg(feature = "redis")]
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        ForwardUpdates(request): ForwardUpdates,
    ) -> Result<(ForwardReply, Hlc), RequestRefused> {
        let Forward { clock, flushed, resp3, commands } = request;
        self.replica.follow(clock, flushed);
        let execution = self.answerer().execute_updates(from.incarnation, clock, commands, resp3);
        let (executed, written) = self.services.forwarding.with_time_of_writes(execution).await;
        let (outcomes, replies) = executed.map_err(unavailable)?;
        Ok((ForwardReply { clock: self.replica.clock.send_time(), outcomes, replies }, written))
    }

    #[cfg(not(feature = "redis"))]
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        _: ForwardUpdates,
    ) -> Result<(ForwardReply, Hlc), RequestRefused> {
        Err(unavailable("this node was built without Redis commands"))
    }
}
