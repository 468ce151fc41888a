//! Reads a large collection from another owner without transferring it.
//!
//! While a key is being written, the versions of its owners always differ, but only by deltas that replication is
//! delivering. An owner therefore answers with its [`Positions`], and the reader waits until its own replication
//! streams have reached them. State is transferred only if that takes too long, or if the reader has not merged the
//! owner's copy under its current [baseline](crate::replica::store::compared_keys).

mod compare;
mod difference;
mod share;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{ReadKey, ReadService};
use crate::base::timeouts::{BRIEF_WAIT, REPLY_TIMEOUT};
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, actor_of};
use crate::replica::Replica;
use crate::replica::store::LargeKey;
use crate::replica::store::compared_keys::KeyComparison;

pub(crate) use difference::{DifferenceRequest, PeerCopy};
pub(crate) use share::PullRequest;

/// How long a read waits for a writer's deltas, in addition to four round trips.
const DELIVERY_TIMEOUT: Duration = BRIEF_WAIT.saturating_mul(4);
/// The delay before a writer is first [prompted](Prompt), in addition to half a round trip. It doubles each time.
const PROMPT_DELAY: Duration = Duration::from_millis(2);

/// What an owner's copy of a large key consists of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Positions {
    /// Changes whenever the copy changes other than by the deltas of the listed writers.
    pub(super) baseline: u64,
    /// The writers of those deltas, each with a time that none of its deltas exceeds.
    writes: Vec<(ActorId, Hlc)>,
}

/// An owner's positions, which this node may not have reached.
#[derive(Debug, Clone)]
pub(super) struct Lag {
    pub(super) positions: Positions,
    /// The [number](KeyComparison::asked) of the request.
    pub(super) asked: u64,
}

/// Asks a writer to tell the other owners that they have its writes up to this time. A position may be later than its
/// writer's last write, and an idle writer sends nothing by itself.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Prompt {
    clock: Hlc,
}

impl Rpc for Prompt {
    const KIND: u8 = 61;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

/// A lock for each owner and key that reads are comparing, so that they share one comparison.
pub(super) type ComparisonLocks = BTreeMap<(ActorId, u64), Weak<Mutex<()>>>;

impl Positions {
    /// Returns the record of having merged the copy with these positions, in answer to the request `asked`.
    pub(crate) fn comparison(&self, asked: u64) -> KeyComparison {
        KeyComparison { baseline: self.baseline, asked }
    }

    /// Returns the version and the positions of a large key that this node holds completely.
    pub(super) fn of(
        replica: &Replica,
        at: Position,
        is_connected: &dyn Fn(ActorId) -> bool,
    ) -> Option<(u64, Self)> {
        if !replica.store.slots.serves_slot(at.slot.into()) || replica.phase.state() == MemberState::Joining {
            return None;
        }
        let mut baseline = replica.store.compared.baseline(at.hash);
        let LargeKey { version, epoch, mut writes } = replica.store.large_key_at(at)?;
        // No stream will deliver the deltas of a writer that has gone, so they belong to the baseline.
        let gone = writes
            .extract_if(.., |(writer, _)| writer.get() != replica.incarnation && !is_connected(*writer));
        for stamp in gone.map(|(actor, time)| Stamp { time, actor, seq: 0 }).chain([epoch]) {
            baseline = baseline.wrapping_add(Entry::version_written(stamp));
        }
        Some((version, Self { baseline, writes }))
    }

    /// Returns the writes that this node may lack. `merged_through` returns the time through which it has a writer's.
    fn lacking(
        &self,
        me: ActorId,
        merged_through: impl Fn(ActorId) -> Hlc,
    ) -> impl Iterator<Item = (ActorId, Hlc)> {
        self.writes
            .iter()
            .copied()
            .filter(move |(writer, time)| *writer != me && merged_through(*writer) < *time)
    }
}

impl Lag {
    /// Returns whether this node has every write that the owner had when this request began. `compared` is the latest
    /// comparison with that owner.
    fn is_over(
        &self,
        compared: Option<KeyComparison>,
        me: ActorId,
        merged_through: impl Fn(ActorId) -> Hlc,
    ) -> bool {
        compared.is_some_and(|compared| {
            compared.asked > self.asked
                || compared.baseline == self.positions.baseline
                    && self.positions.lacking(me, merged_through).next().is_none()
        })
    }
}

impl ReadService {
    /// Returns once this node has everything that `peer` had of a key when it reported these positions.
    pub(super) async fn catch_up(
        &self,
        peer: &Peer,
        key: &ReadKey,
        lag: &Lag,
        deadline: Instant,
    ) -> Result<(), PeerError> {
        let replica = &self.replica;
        let owner = actor_of(peer);
        let me = ActorId::new(self.replica.incarnation);
        let mut is_late = None;
        let mut turn = None;
        loop {
            let compared = replica.store.compared.comparison(key.at.hash, owner);
            if lag.is_over(compared, me, |writer| replica.remover().merged_through(writer, key.at.slot)) {
                return Ok(());
            }
            if is_late.is_none()
                && compared.is_some_and(|compared| compared.baseline == lag.positions.baseline)
            {
                is_late = Some(!self.await_positions(&lag.positions, key.at.slot, deadline).await);
            } else if turn.is_none() {
                let next = timeout_at(deadline, self.turns_of(owner, key).lock_owned()).await;
                turn = Some(next.map_err(|_| PeerError::Timeout)?);
            } else {
                return self.compare(peer, key, is_late == Some(true), deadline).await;
            }
        }
    }

    /// Returns whether replication delivers, within a moment, all that `peer` had of a key at these positions.
    pub(crate) async fn is_delivered(&self, peer: &Peer, key: &ReadKey, positions: &Positions) -> bool {
        let store = &self.replica.store;
        let has_baseline = || {
            let compared = store.compared.comparison(key.at.hash, actor_of(peer));
            compared.is_some_and(|compared| compared.baseline == positions.baseline)
        };
        let has_caught_up = self.replica.cluster.lock().has_caught_up();
        has_caught_up
            && store.slots.serves_slot(key.at.slot.into())
            && has_baseline()
            && self.await_positions(positions, key.at.slot, Instant::now() + REPLY_TIMEOUT).await
            && has_baseline()
    }

    /// Returns the positions of a large collection. Call this before the key is read.
    pub(crate) fn positions_of(&self, key: &[u8]) -> Option<Positions> {
        let at = self.replica.store.position(key);
        Positions::of(&self.replica, at, &self.connected_writers()).map(|(_, positions)| positions)
    }

    fn turns_of(&self, owner: ActorId, key: &ReadKey) -> Arc<Mutex<()>> {
        let mut turns = self.turns.lock();
        turns.get(&(owner, key.at.hash)).and_then(Weak::upgrade).unwrap_or_else(|| {
            let fresh = Arc::default();
            turns.retain(|_, other| other.strong_count() > 0);
            turns.insert((owner, key.at.hash), Arc::downgrade(&fresh));
            fresh
        })
    }

    /// Records that this node has all of an owner's copy, unless it has evicted the key since.
    pub(crate) fn note_compared(&self, key: &ReadKey, owner: ActorId, comparison: KeyComparison) {
        self.replica.store.compared.note(key.at.hash, owner, comparison);
        if !self.replica.store.is_large_at(key.at) {
            self.replica.store.compared.forget(key.at.hash);
        }
    }

    /// Waits a moment for this node's replication streams to reach these positions. Returns whether they have.
    pub(crate) async fn await_positions(&self, positions: &Positions, slot: u16, deadline: Instant) -> bool {
        let replica = &self.replica;
        let began = Instant::now();
        let merged_through = |writer| replica.remover().merged_through(writer, slot);
        for (writer, time) in positions.lacking(ActorId::new(replica.incarnation), merged_through) {
            let may_deliver = |peer: &Peer| merged_through(writer) > Hlc::ZERO && !self.is_suspect(peer);
            let Some(peer) = self.peers.by_incarnation(writer.get()).filter(may_deliver) else {
                return false;
            };
            let until = deadline.min(began + DELIVERY_TIMEOUT + 4 * peer.rtt());
            let mut pause = PROMPT_DELAY + peer.rtt() / 2;
            while timeout_at(
                until.min(Instant::now() + pause),
                replica.remover().await_merged(writer, slot, time),
            )
            .await
            .is_err()
            {
                if Instant::now() >= until {
                    return false;
                }
                let peer = peer.clone();
                let prompt = Prompt { clock: replica.clock.send_time().max(time) };
                // If it fails, the wait ends by its timeout.
                self.prompts
                    .spawn(&self.peers, writer, async move { _ = prompt.send(&peer, REPLY_TIMEOUT).await });
                pause *= 2;
            }
        }
        true
    }

    /// Returns the test of whether a writer is connected at this moment.
    pub(super) fn connected_writers(&self) -> impl Fn(ActorId) -> bool + use<> {
        let connected = self.peers.connected();
        move |writer| connected.iter().any(|peer| actor_of(peer) == writer)
    }
}

impl Serve<Prompt> for ReadService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, Prompt { clock }: Prompt) -> Result<(), RequestRefused> {
        self.replica.follow(clock, Stamp::ZERO);
        self.replica.fanout.announce();
        Ok(())
    }
}
