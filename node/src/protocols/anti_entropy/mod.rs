//! Anti-entropy: two nodes find the keys that differ and exchange their entries in both directions.
//!
//! [`SyncSession`] is the initiator and [`respond`] is the responder. The responder keeps no state between
//! steps, so an aborted session needs no cleanup, and entries merged so far stay merged. `SyncRequest` lists
//! the steps. [`rumour_crdt::reconcile`] finds the differing keys. If it reports too many differences, all
//! keys are listed instead.
//!
//! Owners that evict hold different keys, but mostly the same ones, so they compare in the same way. Only the transfers
//! differ: a *repair* does not send a full node the keys that it lacks but has confirmed, and a *routine* session leaves
//! out whatever eviction explains. Both therefore prove only what is confirmed.
//!
//! The `large` module compares large keys that both nodes hold, and transfers only their differences.
//!
//! An entry that is too large for a message is not sent in the session. The sender hands its key to the
//! peer's replication queue, which sends the entry in parts, and neither side's watermarks count it as seen.
//! Only a repair in a cluster that evicts waits for those entries, because the receiver may evict them before
//! the next session.

mod backlogs;
mod drive;
mod exchange;
mod fill;
mod gate;
mod large;
mod listing;
mod messages;
mod purge;
mod rerouted;
mod respond;
mod retries;
mod sending;
mod serve;
mod service;
mod session;
mod settlement;
mod side;
mod sizing;
mod turns;
mod version_6;

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{Entry, Hlc, Stamp, UNPATCHED_BYTES, VersionVector};
use rumour_transport::{NodeId, codec};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::fault_points::Limit;
use crate::cluster::configuration::Common;
use crate::cluster::slot::slot_of;
use crate::protocols::replication::LARGE_ENTRY_BYTES;
use crate::replica::Replica;
use crate::replica::config::WHOLE_ENTRY_BYTES_MAX;
use crate::replica::outbox::{OutboundChange, Priority};
use crate::replica::progress::CollectedKey;
use crate::replica::store::{Applied, Copies, Delivery, EntrySender, Found, PREFETCH_LIMIT};

pub(crate) use backlogs::BacklogNotice;
pub(crate) use large::{OutlineRequest, PullDifference, SyncDifference};
pub(crate) use messages::{DebtOffer, Purge, Settlement, SyncRequest};
pub(crate) use rerouted::IncludeWrite;
pub(crate) use retries::SessionRetries;
pub(crate) use service::{SyncService, Thoroughness, UnderWay};
pub(crate) use turns::TurnQuery;

pub(crate) use respond::{SyncAnswer, respond};
pub(crate) use session::{Report, Step, SyncScope, SyncSession};

/// Maximum number of versions listed in one message.
const VERSIONS_LIMIT: usize = 8192;
/// Maximum number of keys requested in one message.
const WANT_LIMIT: usize = 8192;
/// A message is full once its entries reach this size. The last entry may exceed this limit, but not the
/// maximum message size.
const ENTRIES_BYTES_LIMIT: usize = 1024 * 1024;
/// Size of the shared memory chunks that outgoing keys and values are copied into.
const CHUNK_BYTES: usize = 16 * 1024;
/// Entries younger than this are left to replication, which is already delivering them.
pub(crate) const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// How long after an edit of a string another is likely.
const EDITED_WITHIN_MS: u64 = 10_000;
const STALE: &str = "the message was sent too long ago";
const INVALID_COMPARISON: &str = "the digest comparison is invalid";
const OUT_OF_ORDER: &str = "the reply does not match the request";

/// Hashes the terms of a comparison: the flush watermark and the configuration that determines the common
/// slots.
fn digest_of(flushed: Stamp, common: &Common) -> [u8; 4] {
    let terms = codec::encode(&(flushed, common)).unwrap_or_default();
    (xxh3_64(&terms) as u32).to_le_bytes()
}

/// The entries collected for one message.
#[derive(Default)]
struct Collected {
    entries: Vec<(Bytes, Entry)>,
    /// Number of leading positions that the message answers.
    answered: usize,
    /// The answered positions whose entries are too large for a message.
    handed: Vec<Position>,
    /// The keys at those positions.
    handed_keys: Vec<Bytes>,
    /// The answered positions that have no entry in memory.
    absent: Vec<Position>,
}

/// Hands over a large string whose value or expiry this node has edited lately. Its next patch could overtake a
/// session's message, and the peer would then request a second copy.
fn leave_edited_string_to_log(replica: &Replica, found: Found) -> Found {
    if let Found::Entries(entries) = &found
        && let [(key, entry)] = &entries[..]
        && entry.contents().is_none()
        && entry.payload_bytes() >= LARGE_ENTRY_BYTES
        && entry.newest().actor == replica.store.actor()
        && (replica.store.is_own_edit(key, entry.stamp()) || entry.expiry().stamp != entry.stamp())
        && replica.clock.now_ms().saturating_sub(entry.newest().time.millis()) < EDITED_WITHIN_MS
        && !replica.store.has_evicted_keys()
    {
        return Found::TooLarge(vec![key.clone()]);
    }
    found
}

/// Collects the entries at these positions until the message is full. Entries too large for any message are
/// handed to the peer's replication queue. Positions whose index `is_left_out` selects are skipped but count
/// as answered. Both limits of size are halved `halvings` times.
fn collect(
    replica: &Replica,
    peer: &NodeId,
    positions: &[Position],
    halvings: u8,
    is_left_out: impl Fn(usize) -> bool,
) -> Collected {
    let mut collected = Collected::default();
    let mut bytes = 0;
    let now_ms = replica.clock.due_ms();
    let mut copies = Copies::new(CHUNK_BYTES);
    let halvings = halvings.min(sizing::HALVINGS_LIMIT);
    let entry_limit = replica.fanout.whole_entry_bytes().min(WHOLE_ENTRY_BYTES_MAX >> halvings);
    let bytes_limit =
        replica.store.fault_points().limit(Limit::SyncMessageBytes, ENTRIES_BYTES_LIMIT >> halvings);
    'full: for side_by_side in positions.chunks(PREFETCH_LIMIT) {
        replica.store.prefetch_at(side_by_side);
        for at in side_by_side {
            if bytes >= bytes_limit {
                break 'full;
            }
            if is_left_out(collected.answered) {
                collected.answered += 1;
                continue;
            }
            let found = replica.store.entries_at(*at, entry_limit, now_ms, &mut copies);
            match leave_edited_string_to_log(replica, found) {
                Found::Entries(found) => {
                    collected.absent.extend(found.is_empty().then_some(*at));
                    let size = |(key, entry): &(Bytes, Entry)| key.len() + entry.payload_bytes() + 64;
                    bytes += found.iter().map(size).sum::<usize>();
                    collected.entries.extend(found);
                }
                Found::TooLarge(keys) => {
                    for key in &keys {
                        let is_queued = replica.fanout.enqueue_for(peer, key, None);
                        replica.fanout.queue(peer).outbox.lock().record_handoff(is_queued);
                    }
                    replica.counters.sync_entries_handed.add(keys.len() as u64);
                    collected.handed.push(*at);
                    collected.handed_keys.extend(keys);
                }
                // The entry was not loaded from disk, so it counts as evicted.
                Found::OnDisk(_) => collected.absent.push(*at),
            }
            collected.answered += 1;
        }
    }
    replica.counters.sync_entries_sent.add(collected.entries.len() as u64);
    collected
}

/// The result of merging entries received by anti-entropy.
#[derive(Default)]
struct Taken {
    /// Number of entries that changed the local state.
    changed: u64,
    /// The lowest stamp among the entries refused for being too far in the future.
    refused: Option<Hlc>,
    /// Dead entries that the peer should drop.
    gone: Vec<CollectedKey>,
}

/// Merges entries received by anti-entropy.
fn merge(replica: &Replica, sender: EntrySender, entries: impl Iterator<Item = (Bytes, Entry)>) -> Taken {
    let forward =
        |key: &Bytes| _ = replica.fanout.enqueue(key, &OutboundChange::Whole, Priority::Normal, None);
    merge_with(replica, sender, entries, forward)
}

/// Merges entries, and calls `forward` with each changed key that may have been rebuilt from scratch here. Owners that
/// took that fragment for the full state need the merged entry.
fn merge_with(
    replica: &Replica,
    sender: EntrySender,
    mut entries: impl Iterator<Item = (Bytes, Entry)>,
    mut forward: impl FnMut(&Bytes),
) -> Taken {
    let mut taken = Taken::default();
    let refused_keys = replica.capacity_for(sender.actor).refuses();
    let floor = replica.store.floor_time();
    let settled_ms = replica.clock.now_ms().saturating_sub(SETTLED_AFTER.as_millis() as u64);
    let mut side_by_side = Vec::with_capacity(PREFETCH_LIMIT);
    let mut writers = VersionVector::new();
    loop {
        side_by_side.extend(entries.by_ref().take(PREFETCH_LIMIT));
        if side_by_side.is_empty() {
            break;
        }
        replica.store.prefetch(side_by_side.iter().map(|(key, _)| &key[..]));
        for (key, entry) in side_by_side.drain(..) {
            let newest = entry.newest();
            entry.dots().for_each(|dot| writers.insert(dot));
            // A full node does not take back a key that it may have evicted, if all owners have had its writes.
            if refused_keys.includes(|| entry.expiry().at_ms.is_some())
                && newest.time <= floor
                && replica.store.may_have_evicted_since(&key, entry.stamp().time)
            {
                continue;
            }
            let evicts = replica.store.has_evicted_keys();
            let is_continued = evicts
                && entry.contents().is_some()
                && replica.store.epoch_of(&key) == Some(entry.stamp().time);
            let may_have_patches = entry.payload_bytes() > UNPATCHED_BYTES;
            match replica.apply(&key, entry, Delivery::BySync(sender)) {
                Some(Applied::Merged(merged)) if merged.changed => {
                    taken.changed += 1;
                    if may_have_patches {
                        replica.apply_kept_patch(&key);
                    }
                    if is_continued && !replica.is_filling() {
                        forward(&key);
                    }
                    if newest.time > floor && newest.time.millis() < settled_ms {
                        let clock = replica.clock.send_time();
                        replica.progress().handle_relayed(sender.actor, slot_of(&key), newest, clock);
                    }
                }
                Some(Applied::Collected(dead)) => taken.gone.extend(Replica::gone(key, &dead)),
                Some(
                    Applied::Merged(_)
                    | Applied::Fenced(_)
                    | Applied::Spread(_)
                    | Applied::Flushed
                    | Applied::Discarded
                    | Applied::NeedsWhole,
                ) => {}
                None => {
                    replica.remover().note_refused_entry(sender.actor, slot_of(&key), newest.time);
                    taken.refused = Some(taken.refused.map_or(newest.time, |lowest| lowest.min(newest.time)));
                }
            }
        }
    }
    replica.remover().sight(writers.iter());
    replica.counters.sync_entries_received.add(taken.changed);
    taken
}

#[cfg(test)]
mod tests;
