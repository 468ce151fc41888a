//! Lists the keys of the cluster. Owners evict independently and writes take time to spread, so any node may be
//! the only one that holds a key. Each page therefore combines the listings of all connected nodes, unless
//! [this node is enough](ScanScope::Nearest).

mod listing;
mod local;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use rumour_crdt::ActorId;
use rumour_transport::Peer;
use tokio::time::{Instant, timeout, timeout_at};

use super::{ListedPage, ReadService};
use crate::base::lock_order::Mutex;
use crate::base::timeouts::{LAG_LIMIT, REPLY_TIMEOUT, STALL_TIMEOUT};
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{Jobs, Rpc, actor_of};
use crate::replica::error::CacheError;
use crate::replica::store::{KeySelection, Tombstones};
use listing::{Listing, Page};
use local::DiskStall;
pub(crate) use local::ListRequest;

/// Maximum number of values that one call examines at this node.
const COUNT_LIMIT: usize = 10_000;
/// A page has at least this many keys for each peer and each millisecond of the longest round trip. A small
/// `COUNT` thus cannot make a scan of a large or distant cluster take hours.
const KEYS_PER_COST: usize = 4;
/// A call starts no further page after this time.
const CALL_TIME_LIMIT: Duration = Duration::from_secs(2);
/// How long a page waits for a peer that can only add writes in flight, in addition to three round trips.
const QUICK_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(2);
/// Scans that can do without a late peer skip it until it answers in time, or for twice this long at most.
const LATE_TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(3);

/// The nodes whose keys a scan lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanScope {
    Node,
    /// This node if it has all keys, and otherwise the cluster. Like a local read, it may miss writes in flight.
    Nearest,
    Cluster,
}

/// The state that all scans share.
#[derive(Default)]
pub(super) struct Scans {
    /// The peers that still owe the answer for a page that has ended without them.
    late: Jobs<ActorId>,
    disk: Mutex<DiskStall>,
}

impl ReadService {
    /// Returns the next cursor, which is zero at the end of `selection`, and the keys before it.
    pub(crate) fn list(
        self: &Arc<Self>,
        mut selection: KeySelection,
        scope: ScanScope,
    ) -> BoxFuture<'_, Result<ListedPage, CacheError>> {
        Box::pin(async move {
            let deadline = Instant::now() + CALL_TIME_LIMIT;
            selection.count = selection.count.clamp(1, COUNT_LIMIT);
            let mut left = selection.count;
            let mut keys = Vec::new();
            while !selection.cursors.is_empty() {
                if left == 0 {
                    return Ok((selection.cursors.start, keys));
                }
                let page = match self.own_page(&selection, scope).await {
                    Some(page) => page,
                    None => self.cluster_page(selection.clone()).await?,
                };
                selection.cursors.start = page.cursors.end;
                left = if Instant::now() < deadline { left.saturating_sub(page.examined()) } else { 0 };
                keys.extend(page.into_keys(|key| self.replica.store.floor(key)));
            }
            Ok((0, keys))
        })
    }

    /// Returns a page of this node's keys, or `None` if `scope` needs the listings of its peers too.
    async fn own_page(&self, selection: &KeySelection, scope: ScanScope) -> Option<Page> {
        if !self.lists_alone(scope) {
            return None;
        }
        let listing = self.list_local(selection, Tombstones::Skipped).await;
        // The node may have evicted keys or given up slots meanwhile.
        self.lists_alone(scope).then(|| Page::new(selection.cursors.start, listing))
    }

    fn lists_alone(&self, scope: ScanScope) -> bool {
        let store = &self.replica.store;
        match scope {
            ScanScope::Node => true,
            // A node that owns every slot serves them even before it has caught up.
            ScanScope::Nearest => {
                store.slots.serves_all()
                    && !store.has_evicted_keys()
                    && self.replica.cluster.lock().has_caught_up()
            }
            ScanScope::Cluster => false,
        }
    }

    async fn cluster_page(self: &Arc<Self>, mut selection: KeySelection) -> Result<Page, CacheError> {
        let (silent, responsive): (Vec<Peer>, Vec<Peer>) =
            self.peers.met_owners().into_iter().partition(|peer| {
                self.scans.late.is_running(actor_of(peer))
                    || self.peers.view.lock().state(peer.node()) == Some(MemberState::Down)
            });
        let cost = responsive.len() + longest_rtt(&responsive).as_millis() as usize;
        selection.count = selection.count.max(cost * KEYS_PER_COST).min(COUNT_LIMIT);

        // This node goes first, because it drops its copy of a foreign write as soon as the owners have it.
        let own = self.list_local(&selection, Tombstones::Listed).await;
        let mut page = Page::new(selection.cursors.start, own);
        // With room to spare, most peers reach the end of this node's listing, and no key is listed twice.
        selection.count *= 2;
        let mut has_all = self.add_listings(&mut page, &selection, &responsive).await;
        if self.may_lack_keys(&page) {
            has_all &= self.add_listings(&mut page, &selection, &silent).await;
        }
        let is_complete = page.is_covered() && (has_all || !self.may_lack_keys(&page));
        if is_complete { Ok(page) } else { Err(CacheError::Unanswered) }
    }

    /// Returns whether another peer may have keys that a page lacks, apart from writes in flight.
    fn may_lack_keys(&self, page: &Page) -> bool {
        self.replica.store.has_evicted_keys() || !page.is_covered()
    }

    /// Asks all `peers` at once, and adds the listings that arrive in time. Returns whether none was late.
    async fn add_listings(
        self: &Arc<Self>,
        page: &mut Page,
        selection: &KeySelection,
        peers: &[Peer],
    ) -> bool {
        let selection = KeySelection { cursors: page.cursors.clone(), ..selection.clone() };
        let ask = |peer: &Peer| Arc::clone(self).list_at(peer.clone(), selection.clone()).boxed();
        let mut pending = Vec::from_iter(peers.iter().map(|peer| (peer, ask(peer))));
        let began = Instant::now();
        let expected = began + 3 * longest_rtt(peers);
        while !pending.is_empty() {
            let deadline = expected + if self.may_lack_keys(page) { REPLY_TIMEOUT } else { QUICK_TIMEOUT };
            let next = select_all(pending.iter_mut().map(|(_, request)| request));
            let Ok((listing, index, _)) = timeout_at(deadline, next).await else { break };
            drop(pending.swap_remove(index));
            if let Some(listing) = listing {
                page.add(listing);
            }
        }

        let has_all = pending.is_empty();
        for (peer, request) in pending {
            let node = peer.node().clone();
            let recovered =
                Arc::clone(self).await_timely_listing(peer.clone(), selection.clone(), began.elapsed());
            self.scans.late.spawn(&self.peers, actor_of(peer), async move {
                tracing::warn!(peer = %node, "a peer is late: scans fail while it may be the only holder of some keys");
                request.await;
                let _ = timeout(LATE_TIMEOUT, recovered).await;
            });
        }
        has_all
    }

    /// Repeats a request until the peer answers it within `patience`. A peer that is always a little late would
    /// otherwise delay nearly every page.
    async fn await_timely_listing(self: Arc<Self>, peer: Peer, selection: KeySelection, patience: Duration) {
        loop {
            let began = Instant::now();
            Arc::clone(&self).list_at(peer.clone(), selection.clone()).await;
            if began.elapsed() <= patience {
                return;
            }
        }
    }

    async fn list_at(self: Arc<Self>, peer: Peer, selection: KeySelection) -> Option<Listing> {
        let listing = ListRequest(selection).send(&peer, LATE_TIMEOUT).await;
        listing
            .inspect_err(|error| tracing::debug!(peer = %peer.node(), %error, "a peer did not list its keys"))
            .ok()
    }
}

/// Returns the longest round trip. It is limited, so that an extremely slow link counts as a dead one.
fn longest_rtt(peers: &[Peer]) -> Duration {
    peers.iter().map(Peer::rtt).max().unwrap_or_default().min(QUICK_TIMEOUT)
}
