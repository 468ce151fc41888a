//! Sends questions about slots and keys to their owners, and remembers the owners that did not answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_transport::{NodeId, RequestError};

use super::OwnerCopies;
use crate::base::lite::is_lite;
use crate::cluster::gossip::{Member, MemberState};
use crate::cluster::slot::slot_of;
use crate::engine::{Engine, SlotRange};
use crate::protocols::inspection::{DescribeKeys, KEYS_LIMIT};
use crate::protocols::peers::{PeerError, Peers, Rpc, Serve};
use crate::replica::report::inspection::Agreement;

const UNREACHABLE: &str = "unreachable";

/// A series of questions to the owners of one configuration.
pub(super) struct Survey {
    peers: Arc<Peers>,
    ranges: Vec<SlotRange>,
    silence_limit: Duration,
    /// The absent members, and the owners that have failed to answer, with the reasons. They are not asked again.
    pub(super) unchecked: BTreeMap<NodeId, String>,
}

/// One owner's reply about the items in its slots.
pub(super) struct Answer<T, Reply> {
    owner: NodeId,
    pub(super) asked: Vec<T>,
    pub(super) reply: Reply,
}

impl Survey {
    pub(super) fn new(engine: &Engine, silence_limit: Duration) -> Result<Self, String> {
        let ranges = engine.slots();
        if ranges.iter().any(|range| range.owners.is_empty()) {
            return Err("this node knows no owners yet: wait until it has joined, or ask another".to_owned());
        }
        let peers = engine.services().peers.clone();
        let is_absent = |member: &Member| {
            matches!(member.state, MemberState::Suspect | MemberState::Down)
                && member.connected_ms.is_none()
                && !is_lite(member.incarnation)
        };
        // Any member may have answered writes that no owner has, even one that has been removed since.
        let absent = peers.members().into_iter().filter(is_absent);
        let unchecked = absent.map(|member| (member.node, UNREACHABLE.to_owned())).collect();
        Ok(Self { peers, ranges, silence_limit, unchecked })
    }

    pub(super) fn agreement(&self, has_difference: bool) -> Agreement {
        if has_difference {
            Agreement::Differ
        } else if self.unchecked.is_empty() {
            Agreement::Agree
        } else {
            Agreement::Unknown
        }
    }

    /// Returns the copies of each key that has an owner which answers.
    pub(super) async fn describe(&mut self, keys: Vec<Bytes>) -> BTreeMap<Bytes, OwnerCopies> {
        let mut described: BTreeMap<Bytes, OwnerCopies> = BTreeMap::new();
        for batch in keys.chunks(KEYS_LIMIT) {
            let shares = self.by_owner(batch, |key| slot_of(key));
            for answer in self.ask(shares, DescribeKeys).await {
                for (key, copy) in answer.asked.into_iter().zip(answer.reply) {
                    described.entry(key).or_default().insert(answer.owner.clone(), copy);
                }
            }
        }
        described.values_mut().for_each(rule_out_evictions);
        described
    }

    /// Returns the items in each owner's slots, in their given order.
    pub(super) fn by_owner<T: Clone>(
        &self,
        items: &[T],
        slot: impl Fn(&T) -> u16,
    ) -> BTreeMap<NodeId, Vec<T>> {
        let mut shares: BTreeMap<NodeId, Vec<T>> = BTreeMap::new();
        for item in items {
            let slot = slot(item);
            let range = self.ranges.get(self.ranges.partition_point(|range| range.last < slot));
            for owner in range.into_iter().flat_map(|range| &range.owners) {
                shares.entry(owner.clone()).or_default().push(item.clone());
            }
        }
        shares.retain(|owner, _| !self.unchecked.contains_key(owner));
        shares
    }

    /// Sends each owner a request about its share, all at the same time.
    pub(super) async fn ask<T: Clone, R: Rpc>(
        &mut self,
        shares: BTreeMap<NodeId, Vec<T>>,
        request: impl Fn(Vec<T>) -> R,
    ) -> Vec<Answer<T, R::Reply>>
    where
        Peers: Serve<R>,
    {
        let mut calls = Vec::new();
        for (owner, asked) in &shares {
            calls.push(call::<R>(
                self.peers.clone(),
                owner.clone(),
                request(asked.clone()),
                self.silence_limit,
            ));
        }
        let replies = join_all(calls).await;

        let mut answers = Vec::new();
        for ((owner, asked), reply) in shares.into_iter().zip(replies) {
            match reply {
                Ok(reply) => answers.push(Answer { owner, asked, reply }),
                Err(reason) => _ = self.unchecked.insert(owner, reason),
            }
        }
        answers
    }
}

/// Clears `may_be_evicted` at owners that evict only expiring keys, if another copy shows that the key is persistent.
fn rule_out_evictions(copies: &mut OwnerCopies) {
    let mut entries = copies.values().filter_map(|copy| copy.entry.as_ref());
    if entries.any(|entry| entry.is_live && entry.expires_at_ms.is_none()) {
        for copy in copies.values_mut() {
            copy.may_be_evicted &= copy.evicts_persistent;
        }
    }
}

async fn call<R: Rpc>(
    peers: Arc<Peers>,
    owner: NodeId,
    request: R,
    stall: Duration,
) -> Result<R::Reply, String>
where
    Peers: Serve<R>,
{
    if owner == peers.me.node {
        return <Peers as Serve<R>>::serve(&peers, &peers.me, request).await.map_err(|refused| refused.text);
    }
    let peer = peers.by_name(&owner).filter(|_| peers.is_met(&owner)).ok_or(UNREACHABLE)?;
    request.transfer(&peer, stall).await.map_err(|error| match error {
        PeerError::Request(RequestError::Refused(refused)) => refused.text,
        PeerError::Request(_) => UNREACHABLE.to_owned(),
        other => other.to_string(),
    })
}
