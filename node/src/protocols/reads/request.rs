//! Asks one peer for its state of some keys, and merges what differs.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use rumour_crdt::{Hlc, Stamp};
use rumour_transport::Peer;
use tokio::time::{Instant, timeout};

use super::positions::Lag;
use super::transfers::await_read_stall;
use super::{
    KEYS_LIMIT, PositionsReply, PositionsRequest, ReadKey, ReadReply, ReadRequest, ReadService,
    ReplierKeyState, RequestedKey, Wanted,
};
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::configuration::ConfigProgress;
use crate::protocols::peers::{PeerError, actor_of};
use crate::replica::progress::Doubt;
use crate::replica::store::PREFETCH_LIMIT;
use crate::replica::store::compared_keys::KeyComparison;

/// No more keys are added to a request once its keys take this many bytes.
const REQUEST_BYTES_LIMIT: usize = 1024 * 1024;
const MISMATCH: PeerError = PeerError::Protocol("the reply does not match the request");

/// A peer's answer for the requested keys.
#[derive(Debug, Default)]
pub(super) struct Given {
    /// The peer's configuration progress when it sent its last reply.
    pub(super) progress: ConfigProgress,
    /// The peer's answer for each key.
    pub(super) held: Vec<KeyAnswer>,
}

/// A peer's answer for one key.
#[derive(Debug, Clone)]
pub(super) struct KeyAnswer {
    pub(super) version: Option<u64>,
    /// Whether the peer counts towards a quorum for the key; see [`ReplierKeyState::whole`].
    pub(super) whole: bool,
    /// Whether the key was left out, because only [small](Wanted::Small) keys were wanted.
    pub(super) is_omitted: bool,
    /// Whether the peer may have a counter or collection, and this node now has all of it.
    pub(super) has_contents: bool,
    /// The peer's clock before it read the key.
    pub(super) read: Hlc,
    /// Present if the peer lacks the key and may have evicted it.
    pub(super) doubts: Option<Vec<Doubt>>,
    /// Whether both nodes hold a large collection, and the peer has answered with its positions.
    pub(super) has_positions: bool,
    /// Present if the peer has a different version of such a key.
    pub(super) lag: Option<Box<Lag>>,
}

/// How a peer answers for a large key that both nodes hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LargeKeys {
    ByPositions,
    Whole,
}

/// Awaits a reply for as long as a large message makes progress: the reply itself, or a key that must precede it.
async fn unless_stalled<R>(
    peer: &Peer,
    keys: &[&ReadKey],
    deadline: Instant,
    grace: Duration,
    mut call: impl Future<Output = Result<R, PeerError>> + Unpin,
) -> Result<R, PeerError> {
    if grace.is_zero() {
        return call.await;
    }
    let now = Instant::now();
    let late_at = deadline.min(now + REPLY_TIMEOUT);
    if let Ok(reply) = timeout((late_at - now) / 4, &mut call).await {
        return reply;
    }
    tokio::select! {
        biased;
        reply = call => reply,
        () = Box::pin(await_read_stall(peer, keys, late_at, deadline)) => Err(PeerError::Timeout),
    }
}

impl ReadService {
    /// Fetches a peer's state of these keys where it differs from this node's, and merges it. An answer with a
    /// [lag](KeyAnswer::lag) counts only after this node has [caught up](Self::catch_up). Large keys that
    /// make progress may exceed the deadline by `grace`.
    pub(super) async fn request_states(
        &self,
        peer: &Peer,
        keys: &[&ReadKey],
        wanted: Wanted,
        large: LargeKeys,
        mut deadline: Instant,
        grace: Duration,
    ) -> Result<Given, PeerError> {
        let mut given = Given { held: Vec::with_capacity(keys.len()), ..Given::default() };
        let takes_positions = large == LargeKeys::ByPositions;
        let ends_at = deadline + grace;
        let mut may_repeat = true;
        while given.held.len() < keys.len() {
            let open = &keys[given.held.len()..];
            let PositionsRequest { read, large } = self.next_request(open, wanted, takes_positions);
            let open = &open[..read.keys.len()];
            let began = Instant::now();
            let limit = ends_at - began;
            self.replica.counters.recall_requests.add(1);
            let traced = self.replica.tracer.iter().flat_map(|_| open).map(|key| key.name.clone());
            let traced = Vec::from_iter(traced);
            let mut asked = 0;
            let mut sent = Vec::new();
            let PositionsReply { read, positions } = if large.is_empty() {
                let call = pin!(self.peers.call_traced(peer, read, &traced, limit));
                let read = unless_stalled(peer, open, deadline, grace, call).await?;
                PositionsReply { read, positions: Vec::new() }
            } else {
                asked = self.replica.store.compared.next_number();
                sent.extend(read.keys.iter().map(|key| key.held));
                let call =
                    pin!(self.peers.call_traced(peer, PositionsRequest { read, large }, &traced, limit));
                unless_stalled(peer, open, deadline, grace, call).await?
            };

            // A reply is progress, so the next request gets as much time as this one.
            let taken = began.elapsed();
            deadline += taken;
            let first = given.held.len();
            match self.take_reply(read, open, &mut given) {
                // The reply has aged while it waited for large keys. Those have arrived, so the next one is quick.
                Err(_) if taken > REPLY_TIMEOUT && std::mem::take(&mut may_repeat) => continue,
                outcome => outcome?,
            }
            for (index, positions) in positions {
                let index = index as usize;
                let answer = given.held[first..].get_mut(index).ok_or(MISMATCH)?;
                answer.has_positions = true;
                if answer.version == sent[index] {
                    let comparison = KeyComparison { baseline: positions.baseline, asked };
                    self.note_compared(open[index], actor_of(peer), comparison);
                } else {
                    answer.lag = Some(Box::new(Lag { positions, asked }));
                }
            }
        }
        Ok(given)
    }

    /// Builds the request for as many of the first keys as fit.
    pub(super) fn next_request(
        &self,
        keys: &[&ReadKey],
        wanted: Wanted,
        takes_positions: bool,
    ) -> PositionsRequest {
        let store = &self.replica.store;
        let mut bytes = 0;
        let fits = |key: &&&ReadKey| {
            let fits = bytes < REQUEST_BYTES_LIMIT;
            bytes += key.name.len();
            fits
        };
        let count = keys.iter().take(KEYS_LIMIT).take_while(fits).count();
        let mut requested = Vec::with_capacity(count);
        let mut large = Vec::new();
        for keys in keys[..count].chunks(PREFETCH_LIMIT) {
            ReadKey::prefetch(store, keys.iter().copied());
            for key in keys {
                let (held, is_large) = store.version_and_size_at(key.at).unzip();
                // Only an owner receives the deltas that positions stand for.
                if is_large == Some(true) && takes_positions && store.slots.serves_slot(key.at.slot.into()) {
                    large.push(requested.len() as u32);
                }
                requested.push(RequestedKey { key: key.name.clone(), held });
            }
        }
        let read = ReadRequest { clock: self.replica.clock.send_time(), keys: requested, wanted };
        PositionsRequest { read, large }
    }

    /// Merges the entries of a reply, and adds its answers to `given`.
    fn take_reply(
        &self,
        mut reply: ReadReply,
        asked: &[&ReadKey],
        given: &mut Given,
    ) -> Result<(), PeerError> {
        if !reply.evicted.is_empty() {
            self.replica.store.note_evictions();
        }
        if reply.held.is_empty() || reply.held.len() > asked.len() {
            return Err(MISMATCH);
        }
        self.check_age(reply.clock)?;
        self.replica.follow(reply.clock, Stamp::ZERO);
        let mut values = BTreeSet::new();
        let omitted = BTreeSet::from_iter(reply.large);
        for (key, entry) in reply.entries {
            values.extend(entry.contents().is_none().then(|| key.clone()));
            self.replica.apply_reply(&key, entry).ok_or(PeerError::ClockAhead)?;
        }
        // Keep the progress that holds for all replies: `caught_up` from the first reply, and the rest from the
        // last.
        let first = if given.held.is_empty() { reply.progress } else { given.progress };
        given.progress = ConfigProgress { caught_up: first.caught_up, ..reply.progress };
        for (index, (ReplierKeyState { version, whole }, key)) in
            reply.held.into_iter().zip(asked).enumerate()
        {
            let doubts = reply.evicted.remove(&(index as u32));
            let is_omitted = omitted.contains(&key.name);
            let has_contents = whole && version.is_some() && !is_omitted && !values.contains(&key.name);
            let read = reply.clock;
            given.held.push(KeyAnswer {
                version,
                whole,
                is_omitted,
                has_contents,
                read,
                doubts,
                has_positions: false,
                lag: None,
            });
        }
        Ok(())
    }

    /// Refuses entries that a peer has read so long ago that they may have been deleted and removed since.
    pub(super) fn check_age(&self, read: Hlc) -> Result<(), PeerError> {
        if self.replica.is_stale(read) {
            Err(PeerError::Protocol("the reply was sent too long ago"))
        } else {
            Ok(())
        }
    }
}
