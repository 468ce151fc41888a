//! The function libraries, of which every node has a copy.
//!
//! They are not keys, so flushes, eviction and the placement of slots do not concern them. A node sends a change to
//! all peers before it replies, and compares its copy with a peer that connects and with a random one now and then.
//! A cluster that has never had a library sends nothing.

#[cfg(feature = "scripts")]
mod calls;
mod catalog;
mod echoes;
mod loaded;
mod stored;

use std::sync::Arc;

use futures_util::future::join_all;
use rumour_crdt::Stamp;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use crate::base::lock_order::{RwLock, rank};
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::protocols::peers::{Jobs, PeerError, Peers, Rpc, Serve, VERSION_6, unavailable};
use crate::replica::error::CacheError;
pub(crate) use catalog::{Catalog, Library, Policy};
use catalog::{Refusal, Summary};
use loaded::Loaded;
#[cfg(feature = "scripts")]
pub(crate) use {calls::Callee, catalog::Function};

/// The number of requests in one comparison. Two suffice unless the differences exceed a message.
const ROUNDS_LIMIT: usize = 4;

/// One step of a comparison, and its reply.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LibraryExchange {
    has: Summary,
    news: Catalog,
    /// Whether the receiver must pass news on before it replies, because the sender cannot reach every member.
    is_passed_on: bool,
}

impl Rpc for LibraryExchange {
    const KIND: u8 = 101;
    const SINCE: u16 = VERSION_6;
    type Reply = Self;
}

/// One change. Unlike a comparison, it does not list the other libraries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LibraryChange {
    news: Catalog,
    /// Whether the receiver must pass it on before it replies, because the sender cannot reach every member.
    is_passed_on: bool,
}

impl Rpc for LibraryChange {
    const KIND: u8 = 103;
    const SINCE: u16 = VERSION_6 + 1;
    type Reply = ();
}

/// The reason why functions cannot be used or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LibraryError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Clock(#[from] CacheError),
}

#[derive(Default)]
struct State {
    loaded: Loaded,
    own: echoes::OwnChanges,
}

impl State {
    fn catalog(&self) -> &Catalog {
        self.loaded.catalog()
    }

    /// Returns whether anything was new.
    fn merge(&mut self, news: Catalog) -> bool {
        let is_flush = news.flushed > self.catalog().flushed;
        let names = Vec::from_iter(news.records.keys().cloned());
        let is_new = self.loaded.merge(news);
        if is_flush {
            self.own.retain_latest(self.loaded.catalog());
        }
        for name in &names {
            self.own.review(self.loaded.catalog(), name);
        }
        is_new
    }

    /// Merges changes of which no [echo](echoes) will arrive here.
    fn merge_own(&mut self, news: Catalog) {
        for (name, source) in news.changes() {
            self.own.record(name, source);
        }
        self.merge(news);
    }
}

pub(crate) struct LibraryService {
    peers: Arc<Peers>,
    state: RwLock<State, rank::Libraries>,
    /// The running offers by incarnation. Over a slow link, further ones would repeat the transfer.
    offers: Jobs<u64>,
}

impl LibraryService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self { peers: peers.clone(), state: RwLock::default(), offers: Jobs::default() }
    }

    /// Returns the number of libraries, and of the functions in them.
    pub(crate) fn count(&self) -> (usize, usize) {
        let state = self.state.read();
        let catalog = state.catalog();
        (catalog.libraries().count(), catalog.libraries().map(|(_, library)| library.functions.len()).sum())
    }

    pub(crate) fn stamps(&self) -> Vec<Stamp> {
        self.state.read().catalog().stamps().collect()
    }

    /// Adds libraries on this node. The caller must [`spread`](Self::spread) the change.
    pub(crate) fn add(&self, libraries: Vec<Library>, policy: Policy) -> Result<Catalog, LibraryError> {
        self.change(move |state| {
            #[cfg(feature = "scripts")]
            let policy = state.policy_for(&libraries, policy);
            state.loaded.addition(libraries, policy, |above| self.peers.replica.clock.mint(above))
        })
    }

    /// Forgets the changes whose stamp `is_undone`. The next comparison brings the members' versions of those libraries.
    pub(crate) fn undo(&self, is_undone: &dyn Fn(Stamp) -> bool) {
        let State { loaded, own } = &mut *self.state.write();
        loaded.rebuild(|catalog| catalog.undo(is_undone));
        own.retain_latest(loaded.catalog());
    }

    fn change(
        &self,
        change: impl FnOnce(&State) -> Result<Catalog, Refusal>,
    ) -> Result<Catalog, LibraryError> {
        self.peers.replica.clock.check()?;
        let mut state = self.state.write();
        let news = change(&state)?;
        state.merge_own(news.clone());
        Ok(news)
    }

    /// Sends a change to all connected members. A member that does not answer gets it later.
    pub(crate) async fn spread(&self, news: Catalog) {
        let change = LibraryChange { news, is_passed_on: self.peers.misses_members() };
        self.send(&change, &self.peers.met()).await;
    }

    async fn send(&self, change: &LibraryChange, peers: &[Peer]) {
        join_all(peers.iter().map(|peer| self.peers.unless_silent(peer, self.send_to(change, peer)))).await;
    }

    async fn send_to(&self, change: &LibraryChange, peer: &Peer) {
        if LibraryChange::is_supported_by(peer) {
            _ = change.transfer(peer, REPLY_TIMEOUT).await;
        } else {
            self.compare(peer, change.is_passed_on).await;
        }
    }

    /// Compares the libraries with those of all connected members.
    pub(crate) async fn compare_with_all(&self) {
        let peers = self.peers.met();
        let misses_members = self.peers.misses_members();
        join_all(peers.iter().map(|peer| self.peers.unless_silent(peer, self.compare(peer, misses_members))))
            .await;
    }

    /// Starts a comparison with a peer, unless this node is an owner with nothing to offer.
    pub(crate) fn offer(self: &Arc<Self>, peer: &Peer) {
        let has_any = !self.state.read().catalog().is_empty();
        // Periodic offers go only to owners, so a lite node must ask for a change that it has missed.
        if (has_any || self.peers.replica.is_lite()) && self.peers.is_met(peer.node()) {
            let service = self.clone();
            let peer = peer.clone();
            let incarnation = peer.info().incarnation;
            self.offers.spawn(&self.peers, incarnation, async move { service.compare(&peer, false).await });
        }
    }

    async fn compare(&self, peer: &Peer, is_passed_on: bool) {
        let mut news = Catalog::default();
        for _ in 0..ROUNDS_LIMIT {
            let has = self.state.read().catalog().summary();
            let request = LibraryExchange { has, news, is_passed_on };
            let reply = request.transfer(peer, REPLY_TIMEOUT).await;
            let (has_learned, theirs) =
                match reply.and_then(|reply| Ok((self.accept(reply.news)?, reply.has))) {
                    Ok(step) => step,
                    Err(error) => {
                        tracing::debug!(peer = %peer.node(), %error, "cannot compare the function libraries");
                        return;
                    }
                };
            news = self.state.read().catalog().news_for(&theirs);
            if news.is_empty() && !has_learned {
                return;
            }
        }
    }

    fn peers_other_than(&self, sender: &PeerInfo) -> Vec<Peer> {
        let mut others = self.peers.met();
        others.retain(|peer| *peer.node() != sender.node);
        others
    }

    /// Merges a peer's changes, and returns whether any was new. Later changes are stamped above them, so they must
    /// not be in the future.
    fn accept(&self, news: Catalog) -> Result<bool, PeerError> {
        let Some(latest) = news.latest() else { return Ok(false) };
        self.peers.advance_clock_past(latest.time)?;
        Ok(self.state.write().merge(news))
    }
}

impl Serve<LibraryChange> for LibraryService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        LibraryChange { news, is_passed_on }: LibraryChange,
    ) -> Result<(), RequestRefused> {
        let onward = is_passed_on.then(|| LibraryChange { news: news.clone(), is_passed_on: false });
        if self.accept(news).map_err(unavailable)?
            && let Some(change) = onward
        {
            self.send(&change, &self.peers_other_than(from)).await;
        }
        Ok(())
    }
}

impl Serve<LibraryExchange> for LibraryService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        LibraryExchange { has, news, is_passed_on }: LibraryExchange,
    ) -> Result<LibraryExchange, RequestRefused> {
        if self.accept(news).map_err(unavailable)? && is_passed_on {
            let others = self.peers_other_than(from);
            join_all(others.iter().map(|peer| self.peers.unless_silent(peer, self.compare(peer, false))))
                .await;
        }
        let state = self.state.read();
        let catalog = state.catalog();
        Ok(LibraryExchange { has: catalog.summary(), news: catalog.news_for(&has), is_passed_on: false })
    }
}
