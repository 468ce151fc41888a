//! Collects the entries of the whole cluster, a page at a time.
//!
//! This node is asked first, and then one owner after another for the keys that are still missing. As long as no
//! node has evicted anything, the first owner of a slot has all its keys.

use std::collections::BTreeSet;
use std::ops::Range;

use rumour_crdt::reconcile::Position;
use rumour_transport::{NodeId, Peer};
use tokio::time::Instant;

use super::{ExportReply, ExportRequest, KeyCopy, answer};
use crate::base::timeouts::STALL_TIMEOUT;
use crate::cluster::gossip::MemberState;
use crate::cluster::slot::SLOTS;
use crate::protocols::peers::Rpc;
use crate::protocols::reads::ReadService;
use crate::replica::error::CacheError;

/// The maximum number of slots in a page.
const SLOTS_LIMIT: usize = 1024;

/// Some keys of the cluster, in the order of their positions.
pub(crate) struct ExportPage {
    pub(crate) copies: Vec<KeyCopy>,
    /// The start of the next page, unless this is the last.
    pub(crate) next: Option<Position>,
    /// The owners that may hold further keys of the page: they are down or have a failing disk.
    pub(crate) unread: BTreeSet<NodeId>,
}

/// The answers about a range of positions. The range shrinks to what every answer covers.
struct Page {
    range: Range<Position>,
    copies: Vec<KeyCopy>,
    /// The slots of which another owner may have further keys.
    open: BTreeSet<u16>,
    /// The slots that some owner has covered.
    covered: BTreeSet<u16>,
    /// The slots of which some owner did not answer.
    unanswered: BTreeSet<u16>,
    unread: BTreeSet<NodeId>,
}

impl Page {
    fn new(start: Position) -> Self {
        let end = Position { slot: SLOTS.min(usize::from(start.slot) + SLOTS_LIMIT) as u16, hash: 0 };
        let open = (start.slot..end.slot).collect();
        Self {
            range: start..end,
            copies: Vec::new(),
            open,
            covered: Default::default(),
            unanswered: Default::default(),
            unread: Default::default(),
        }
    }

    /// Returns the request for an owner of the slots that `holds` accepts.
    fn request(&self, holds: impl Fn(u16) -> bool) -> ExportRequest {
        let slots = BTreeSet::from_iter(self.open.iter().copied().filter(|slot| holds(*slot)));
        let known = self.copies.iter().filter(|copy| slots.contains(&copy.at.slot)).map(|copy| copy.at.hash);
        let known = known.collect();
        ExportRequest { slots, range: self.range.clone(), known }
    }

    fn take(&mut self, owner: &NodeId, reply: ExportReply) {
        if reply.has_disk_error {
            self.unread.insert(owner.clone());
        }
        let end = self.range.end.min(reply.end);
        self.range.end = end;
        self.copies.extend(reply.copies);
        self.copies.retain(|copy| copy.at < end);
        self.open.retain(|slot| end > Position { slot: *slot, hash: 0 });
        for slot in reply.served {
            self.covered.insert(slot);
            if !reply.has_evicted {
                self.open.remove(&slot);
            }
        }
    }

    /// Fails if a slot has no answer, or if an owner that did not answer may have further keys.
    fn finish(mut self) -> Result<ExportPage, CacheError> {
        if self.open.iter().any(|slot| !self.covered.contains(slot) || self.unanswered.contains(slot)) {
            return Err(CacheError::Unanswered);
        }
        self.copies.sort_unstable_by_key(|copy| copy.at);
        let next = Some(self.range.end).filter(|next| usize::from(next.slot) < SLOTS);
        Ok(ExportPage { copies: self.copies, next, unread: self.unread })
    }
}

impl ReadService {
    /// Returns the first keys from `start` on that any connected owner holds.
    pub(crate) async fn export_page(&self, start: Position) -> Result<ExportPage, CacheError> {
        let mut page = Page::new(start);
        let request = page.request(|_| true);
        let own = answer(&self.replica, &request).await;
        page.take(&self.peers.me.node, own);
        let mut peers = self.peers.met_owners();
        peers.retain(|peer| self.peers.view.lock().state(peer.node()) != Some(MemberState::Down));
        self.sort_by_preference(&mut peers, |peer| peer);
        for peer in &peers {
            let request = {
                let cluster = self.replica.cluster.lock();
                let place = cluster.place_of(peer.info().incarnation);
                page.request(|slot| cluster.is_held_by(slot, place))
            };
            if request.slots.is_empty() {
                continue;
            }
            let reply = request.transfer(peer, STALL_TIMEOUT).await;
            match reply {
                Ok(reply) => page.take(peer.node(), reply),
                Err(error) => {
                    tracing::debug!(peer = %peer.node(), %error, "an owner did not send its keys");
                    self.paces.lock().missed(peer.node(), Instant::now());
                    page.unanswered.extend(request.slots);
                }
            }
        }
        let unasked = self.unasked_owners(&page.open, &peers);
        page.unread.extend(unasked);
        page.finish()
    }

    /// Returns the other members that hold any of `slots` and are not among `asked`.
    fn unasked_owners(&self, slots: &BTreeSet<u16>, asked: &[Peer]) -> BTreeSet<NodeId> {
        let cluster = self.replica.cluster.lock();
        let members = cluster.configuration().into_iter().flat_map(|known| known.members().iter());
        let unasked = members.filter(|member| {
            member.node != self.peers.me.node
                && !asked.iter().any(|peer| *peer.node() == member.node)
                && slots.iter().any(|slot| cluster.is_held_by(*slot, member.incarnation))
        });
        unasked.map(|member| member.node.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::cluster::placement::testing::name;

    const LAST: u16 = SLOTS as u16 - 1;

    fn at(hash: u64) -> Position {
        Position { slot: LAST, hash }
    }

    fn reply(hashes: &[u64], end: Position, has_evicted: bool) -> ExportReply {
        let copies = hashes.iter().map(|hash| KeyCopy { at: at(*hash), key: Bytes::new(), entry: None });
        ExportReply { copies: copies.collect(), end, served: vec![LAST], has_evicted, has_disk_error: false }
    }

    #[test]
    fn page_has_the_keys_of_all_owners_up_to_the_earliest_end() {
        let mut page = Page::new(at(0));
        page.take(&name(1), reply(&[2, 7], at(9), true));
        let request = page.request(|_| true);
        assert_eq!((request.range, request.known), (at(0)..at(9), BTreeSet::from([2, 7])));
        page.take(&name(2), ExportReply { has_disk_error: true, ..reply(&[1, 3], at(5), true) });
        let ExportPage { copies, next, unread } = page.finish().unwrap();
        assert_eq!(unread, BTreeSet::from([name(2)]));
        assert_eq!(
            (Vec::from_iter(copies.iter().map(|copy| copy.at.hash)), next),
            (vec![1, 2, 3], Some(at(5)))
        );
    }

    #[test]
    fn silent_owner_fails_a_page_unless_another_has_all_keys() {
        assert!(Page::new(at(0)).finish().is_err(), "no owner has answered");
        for has_evicted in [false, true] {
            let mut page = Page::new(at(0));
            page.unanswered.insert(LAST);
            let end = page.range.end;
            page.take(&name(1), reply(&[1], end, has_evicted));
            assert_eq!(page.finish().ok().map(|page| page.next), (!has_evicted).then_some(None));
        }
    }
}
