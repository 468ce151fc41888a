//! Forwards commands that read large keys to their owners.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::Stamp;
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{ForwardingService, QueryRequest};
use crate::peers::PeerError;
use crate::services::reads::Search;

/// How long owners may take to answer. After that, the key itself is fetched.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The node that was asked, the keys, and its reply to each query on those keys, in order.
type Answered = (NodeId, Vec<Bytes>, Option<Vec<Option<Bytes>>>);

/// A command that only reads one key.
#[derive(Debug, Clone)]
pub(crate) struct ForwardedQuery {
    pub(crate) key: Bytes,
    /// The command as a Redis client sends it.
    pub(crate) command: Bytes,
}

impl ForwardingService {
    /// Sends queries to the owners of their keys, which this node does not hold. Returns `None` for each
    /// query that no owner answered.
    pub(crate) fn forward_large<'a>(
        &'a self,
        queries: Vec<ForwardedQuery>,
        resp3: bool,
    ) -> BoxFuture<'a, Vec<Option<Bytes>>> {
        Box::pin(async move {
            let deadline = Instant::now() + ANSWER_TIMEOUT;
            let mut about: BTreeMap<Bytes, Vec<usize>> = BTreeMap::new();
            for (at, query) in queries.iter().enumerate() {
                about.entry(query.key.clone()).or_default().push(at);
            }
            let is_connected = |owner: &NodeId| self.peers.by_name(owner).is_some();
            let search = self.reads.search(about.keys().cloned().collect()).restrict_to_owners(is_connected);
            let mut answers = vec![None; queries.len()];
            let ask = async |owner: NodeId, keys: Vec<Bytes>| -> Answered {
                let asked = keys.iter().flat_map(|key| &about[key]);
                let commands = asked.map(|at| queries[*at].command.clone()).collect();
                let replies = self.forward_large_to(&owner, &keys, commands, resp3, deadline).await;
                let replies = replies.inspect_err(|error| {
                    tracing::debug!(peer = %owner, %error, "an owner did not answer queries");
                });
                (owner, keys, replies.ok())
            };
            let take = |(owner, keys, replies): Answered, search: &mut Search| {
                let Some(replies) = replies else {
                    return self.reads.record_no_answer(&owner, &keys, search);
                };
                let mut replies = replies.into_iter();
                for key in keys {
                    let replies: Vec<Option<Bytes>> = replies.by_ref().take(about[&key].len()).collect();
                    // Another owner may have what this one has evicted.
                    let settles = replies.iter().all(Option::is_some);
                    if search.answered(&owner, &key, settles) && settles {
                        about[&key].iter().zip(replies).for_each(|(at, reply)| answers[*at] = reply);
                    }
                }
            };
            // If no owner answered, the caller fetches the key, which shows whether it exists.
            self.reads.run_search(search, deadline, ask, take).await;
            answers
        })
    }

    /// Sends commands to one owner for execution. Returns `None` for each command that the owner cannot
    /// answer.
    async fn forward_large_to(
        &self,
        owner: &NodeId,
        keys: &[Bytes],
        commands: Vec<Bytes>,
        resp3: bool,
        deadline: Instant,
    ) -> Result<Vec<Option<Bytes>>, PeerError> {
        let peer = self.peers.by_name(owner).ok_or(PeerError::Disconnected)?;
        let asked = commands.len();
        self.prepare_to_forward(&peer, deadline).await?;
        let clock = self.replica.clock.send_time();
        let flushed = self.replica.store.flushed();
        let request = QueryRequest { clock, flushed, resp3, commands };
        let asked_at = Instant::now();
        let patience = deadline.saturating_duration_since(asked_at);
        let reply = self.peers.call_traced(&peer, request, keys, patience).await?;
        self.reads.paces.lock().answered(owner, asked_at.elapsed());
        if reply.replies.len() != asked {
            return Err(PeerError::Protocol("the reply does not match the request"));
        }
        // The client's next write must get a later timestamp than the data that it read.
        self.replica.follow(reply.clock, Stamp::ZERO);
        Ok(reply.replies)
    }
}
