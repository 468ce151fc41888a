//! Forwards short read commands to an owner of their key, which costs much less than fetching a foreign copy.
//!
//! One owner is tried. If it is late or cannot answer, the caller fetches the key, which tries the others.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rumour_crdt::Stamp;
use rumour_transport::Peer;
use tokio::time::{Instant, timeout};

use super::batch::{Batches, Read};
use super::{ANSWER_TIMEOUT, Forward, ForwardReply, Outcome, Query, QueryAnswer, ReadService};
use crate::cluster::slot::slot_of;
use crate::peers::{PeerError, Rpc};

/// Maximum length of a forwarded command, which bounds the size of a batch.
const COMMAND_BYTES_LIMIT: usize = 1024;

/// The version of RESP in which the clients expect their replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Protocol {
    resp3: bool,
}

impl Read for Protocol {
    type Answer = Vec<Option<QueryAnswer>>;

    fn batches(service: &ReadService) -> &Mutex<Batches<Self>> {
        &service.forwarded
    }

    async fn send(
        self,
        service: &ReadService,
        peer: &Peer,
        commands: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Self::Answer, PeerError> {
        service.prepare_to_forward(peer, deadline).await?;
        let (clock, flushed) = (service.replica.clock.send_time(), service.replica.store.flushed());
        let request = Forward { clock, flushed, resp3: self.resp3, commands: commands.concat().into() };
        let reply = request.send(peer, deadline.saturating_duration_since(Instant::now())).await?;
        // The client's next write must get a later timestamp than the data that it read.
        service.replica.follow(reply.clock, Stamp::ZERO);
        answers(reply, commands.len()).ok_or(PeerError::Protocol("the reply does not match the request"))
    }

    fn split_off(answers: &mut Self::Answer, items: usize) -> Self::Answer {
        answers.split_off(answers.len().saturating_sub(items))
    }
}

/// Splits a reply into the answers to its `commands`. Returns `None` if it is malformed.
fn answers(reply: ForwardReply, commands: usize) -> Option<Vec<Option<QueryAnswer>>> {
    let ForwardReply { outcomes, mut replies, .. } = reply;
    let bytes: u64 = outcomes.iter().flatten().map(|outcome| u64::from(outcome.reply_bytes)).sum();
    let is_whole = outcomes.len() == commands && bytes == replies.len() as u64;
    let mut take = |Outcome { reply_bytes, is_hit }| QueryAnswer {
        reply: replies.split_to(reply_bytes as usize),
        is_hit,
    };
    is_whole.then(|| outcomes.into_iter().map(|outcome| outcome.map(&mut take)).collect())
}

impl ReadService {
    /// Lets owners answer the queries for keys of which this node holds nothing. Returns `None` for the other
    /// queries, and for those that were not answered.
    pub(crate) async fn forward(
        self: &Arc<Self>,
        queries: &[&Query],
        resp3: bool,
    ) -> Vec<Option<QueryAnswer>> {
        let assigned = self.assign_owners(queries);
        let ask = |(peer, indices): &(Peer, Vec<usize>)| {
            let commands = indices.iter().map(|at| queries[*at].command.clone()).collect();
            self.forward_to(peer.clone(), commands, Protocol { resp3 })
        };
        let answered = join_all(assigned.iter().map(ask)).await;
        let mut answers = vec![None; queries.len()];
        for ((_, indices), answered) in assigned.iter().zip(answered) {
            indices.iter().zip(answered).for_each(|(at, answer)| answers[*at] = answer);
        }
        answers
    }

    /// Chooses an owner for each query that can be forwarded. Returns the owners with the indices of their
    /// queries.
    fn assign_owners(&self, queries: &[&Query]) -> Vec<(Peer, Vec<usize>)> {
        let (store, mut open) = (&self.replica.store, Vec::with_capacity(queries.len()));
        for (at, Query { key, command }) in queries.iter().enumerate() {
            // A foreign copy may hold a write that its owners lack. Dependent values need the version that
            // was read.
            if command.len() <= COMMAND_BYTES_LIMIT
                && store.is_foreign(key)
                && store.version(key).is_none()
                && !self.is_large(key)
                && !self.replica.namespaces.now().cascades_key(key)
            {
                open.push((at, slot_of(key)));
            }
        }
        let mut owners = self.peers.connected();
        owners.retain(|peer| {
            let cluster = self.replica.cluster.lock();
            open.iter().any(|(_, slot)| cluster.owns(peer.info().incarnation, *slot))
                && cluster.is_met(peer.node())
        });
        self.sort_by_preference(&mut owners, |peer| peer);
        let cluster = self.replica.cluster.lock();
        let owns = |peer: &Peer, slot| cluster.owns(peer.info().incarnation, slot);
        let assigned = owners.into_iter().map(|peer| {
            let indices = open.extract_if(.., |(_, slot)| owns(&peer, *slot)).map(|(at, _)| at).collect();
            (peer, indices)
        });
        assigned.filter(|(_, indices): &(Peer, Vec<usize>)| !indices.is_empty()).collect()
    }

    /// Returns an owner's answers, or none at all if it fails or another owner should be tried.
    async fn forward_to(
        self: &Arc<Self>,
        peer: Peer,
        commands: Vec<Bytes>,
        protocol: Protocol,
    ) -> Vec<Option<QueryAnswer>> {
        let asked_at = Instant::now();
        // An owner that lacks invalidations gets them first. That round trip does not make it late.
        let trips = if self.invalidation.has_acked_all(&peer) { 1 } else { 2 };
        let mut asked = pin!(self.send_batched(&peer, commands, protocol, asked_at + ANSWER_TIMEOUT));
        self.paces.lock().asks();
        loop {
            let late_after = self.paces.lock().late_after(peer.node()) * trips;
            match timeout(late_after, &mut asked).await {
                Ok(Ok(answers)) => {
                    self.paces.lock().answered(peer.node(), asked_at.elapsed());
                    return answers;
                }
                Ok(Err(error)) => {
                    tracing::debug!(peer = %peer.node(), %error, "an owner did not answer forwarded reads");
                    self.paces.lock().missed(peer.node(), Instant::now());
                    return Vec::new();
                }
                Err(_) if self.paces.lock().try_hedge([peer.node()], Instant::now()) => return Vec::new(),
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::Hlc;

    use super::*;

    #[test]
    fn reply_is_split_only_if_its_lengths_add_up() {
        let split = |lengths: &[Option<u32>], commands| {
            let outcome = |reply_bytes| Outcome { reply_bytes, is_hit: true };
            let outcomes = lengths.iter().map(|length| length.map(outcome)).collect();
            let reply = ForwardReply { clock: Hlc::ZERO, outcomes, replies: "abc".into() };
            let reply_of = |answer: Option<QueryAnswer>| answer.map(|answer| answer.reply);
            answers(reply, commands).map(|answers| Vec::from_iter(answers.into_iter().map(reply_of)))
        };
        assert_eq!(
            split(&[Some(1), None, Some(2)], 3),
            Some(vec![Some("a".into()), None, Some("bc".into())])
        );
        assert_eq!(split(&[Some(1), Some(2)], 3), None);
        assert_eq!(split(&[Some(u32::MAX), Some(4)], 2), None);
        assert_eq!(split(&[Some(2)], 1), None);
    }
}
