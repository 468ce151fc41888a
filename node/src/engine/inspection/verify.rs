//! Finds the keys on which the owners disagree for longer than replication explains.
//!
//! It descends from the digests of all slots to the versions in the unequal slots, and then to the unequal keys. Those
//! are *suspects*, which it watches until they agree, keep changing at every owner, or stay behind at one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::reconcile::Position;
use tokio::time::{Instant, sleep};

use super::survey::{Answer, Survey};
use super::{OwnerCopies, differ, key_name};
use crate::base::timeouts::STALL_TIMEOUT;
use crate::cluster::slot_set::SlotSet;
use crate::engine::Engine;
use crate::protocols::inspection::{KEYS_LIMIT, NameKeys, SlotDigests, SlotVersions, VersionPage};
use crate::replica::report::inspection::Verification;
use crate::replica::store::compare_versions;

const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a copy must stay unchanged and different, in addition to the replication lag.
const LASTING: Duration = Duration::from_secs(5);
/// The longest replication lag that excuses a difference.
const LAG_LIMIT: Duration = Duration::from_secs(55);
/// How often all copies of a suspect may change before it counts as too busy to compare.
const CHANGES_LIMIT: u32 = 5;
const SLOTS_PER_PAGE: usize = 256;
/// The memory for suspects. Once it is full, they are resolved before the comparison continues.
const SUSPECTS_BYTES_LIMIT: usize = 16 << 20;
/// The approximate size of a suspect without its key.
const SUSPECT_BYTES: usize = 2048;
const DIFFERENCES_LIMIT: usize = 100;

struct Verifier {
    engine: Engine,
    survey: Survey,
    suspects: BTreeMap<Bytes, Suspect>,
    report: Verification,
}

struct Suspect {
    since: Instant,
    /// The copies that have not changed since then.
    unchanged: OwnerCopies,
    /// How often all copies have changed.
    changes: u32,
}

impl Engine {
    /// Compares all slots between their owners. Dropping the future ends the comparison.
    ///
    /// # Errors
    /// Returns a message for the operator if no cluster is known.
    #[doc(hidden)]
    pub fn verify(&self) -> BoxFuture<'static, Result<Verification, String>> {
        let engine = self.clone();
        Box::pin(async move {
            let survey = Survey::new(&engine, STALL_TIMEOUT)?;
            let verifier =
                Verifier { engine, survey, suspects: BTreeMap::new(), report: Verification::default() };
            Ok(verifier.run().await)
        })
    }
}

impl Verifier {
    async fn run(mut self) -> Verification {
        let slots = self.unequal_slots().await;
        self.report.unequal_slots = slots.len();
        for batch in slots.chunks(SLOTS_PER_PAGE) {
            let mut next = Some(Position { slot: batch[0], hash: 0 });
            while let Some(from) = next.filter(|_| !self.report.is_truncated) {
                next = self.compare_page(batch, from).await;
            }
        }
        self.resolve_suspects().await;
        let agreement = self.survey.agreement(!self.report.differences.is_empty());
        Verification { agreement, unchecked: self.survey.unchecked, ..self.report }
    }

    async fn unequal_slots(&mut self) -> Vec<u16> {
        let all: Vec<u16> = SlotSet::all().iter().collect();
        let shares = self.survey.by_owner(&all, |slot| *slot);
        let answers = self.survey.ask(shares, |slots| SlotDigests(SlotSet::from_iter(slots))).await;
        let mut first_digests = vec![None; all.len()];
        let mut unequal = SlotSet::none();
        for answer in answers {
            for (slot, digest) in answer.asked.into_iter().zip(answer.reply) {
                if *first_digests[usize::from(slot)].get_or_insert(digest) != digest {
                    unequal.insert(slot);
                }
            }
        }
        unequal.iter().collect()
    }

    /// Compares the keys of `slots` from a position on. Returns the position of the next page, if there is one.
    async fn compare_page(&mut self, slots: &[u16], from: Position) -> Option<Position> {
        let remaining = &slots[slots.partition_point(|slot| *slot < from.slot)..];
        let shares = self.survey.by_owner(remaining, |slot| *slot);
        let request = move |slots: Vec<u16>| SlotVersions { slots: SlotSet::from_iter(slots), from };
        let pages = self.survey.ask(shares, request).await;
        let next = pages.iter().filter_map(|page| page.reply.next).min();

        let unequal = self.unequal_positions(&pages, next);
        for batch in unequal.chunks(KEYS_LIMIT) {
            self.add_suspects(batch).await;
            let bytes: usize = self.suspects.keys().map(|key| key.len() + SUSPECT_BYTES).sum();
            if bytes > SUSPECTS_BYTES_LIMIT {
                self.resolve_suspects().await;
            }
        }
        next
    }

    /// Returns the positions before `end` whose versions differ, and counts those that only evictions set apart.
    fn unequal_positions(
        &mut self,
        pages: &[Answer<u16, VersionPage>],
        end: Option<Position>,
    ) -> Vec<Position> {
        let listings = pages.iter().map(|page| page.reply.items.iter().copied());
        let mut unequal = Vec::new();
        for (at, listed) in compare_versions(listings, end) {
            let may_be_journal = pages.iter().any(|page| page.reply.with_journal.contains(&at.slot));
            let mut versions = BTreeSet::new();
            let mut is_evicted = false;
            for (page, version) in pages.iter().zip(listed) {
                if page.asked.binary_search(&at.slot).is_err() {
                    continue;
                }
                if version.is_none() && !may_be_journal && page.reply.evicting.contains(&at.slot) {
                    is_evicted = true;
                } else {
                    versions.insert(version);
                }
            }
            if versions.len() > 1 {
                unequal.push(at);
            } else if is_evicted {
                self.report.evicted += 1;
            }
        }
        unequal
    }

    async fn add_suspects(&mut self, positions: &[Position]) {
        let shares = self.survey.by_owner(positions, |at| at.slot);
        let answers = self.survey.ask(shares, NameKeys).await;
        let keys: BTreeSet<Bytes> = answers.into_iter().flat_map(|answer| answer.reply).collect();
        for (key, copies) in self.survey.describe(Vec::from_iter(keys)).await {
            if differ(&copies) {
                self.suspects.insert(key, Suspect::new(copies, 0));
            } else {
                self.count_agreed(&copies);
            }
        }
    }

    async fn resolve_suspects(&mut self) {
        while !self.suspects.is_empty() && !self.report.is_truncated {
            sleep(LOOK_INTERVAL).await;
            // The time and the lag are read first, so the copies show every write that was delivered by then.
            let now = Instant::now();
            let is_any_due = self.suspects.values().any(|suspect| now >= suspect.since + LASTING);
            let lag = if is_any_due { self.replication_lag().await } else { Duration::ZERO };
            let keys: Vec<Bytes> = self.suspects.keys().cloned().collect();
            let mut described = self.survey.describe(keys).await;

            for (key, mut suspect) in std::mem::take(&mut self.suspects) {
                let Some(copies) = described.remove(&key) else { continue };
                if !differ(&copies) {
                    self.count_agreed(&copies);
                    continue;
                }
                suspect.observe(copies);
                if suspect.changes >= CHANGES_LIMIT {
                    self.report.changing += 1;
                } else if now < suspect.since + LASTING + lag {
                    self.suspects.insert(key, suspect);
                } else if self.report.differences.len() < DIFFERENCES_LIMIT {
                    self.report.differences.push(key_name(&key));
                } else {
                    self.report.is_truncated = true;
                }
            }
        }
        self.suspects.clear();
    }

    /// Returns the age of the oldest write that any node is still sending to a connected peer.
    async fn replication_lag(&self) -> Duration {
        let figures = self.engine.cluster_figures().await;
        let lag_ms = figures.values().map(|figures| figures.lag_ms).max().unwrap_or(0);
        Duration::from_millis(lag_ms).min(LAG_LIMIT)
    }

    fn count_agreed(&mut self, copies: &OwnerCopies) {
        if copies.values().any(|copy| copy.may_be_evicted) {
            self.report.evicted += 1;
        } else {
            self.report.in_flight += 1;
        }
    }
}

impl Suspect {
    fn new(mut copies: OwnerCopies, changes: u32) -> Self {
        copies.retain(|_, copy| !copy.may_be_evicted);
        Self { since: Instant::now(), unchanged: copies, changes }
    }

    /// Starts the wait again once every owner's copy has changed, unless all have received the latest writes.
    fn observe(&mut self, copies: OwnerCopies) {
        // A write to a collection changes every copy, but does not repair an older difference.
        if have_same_latest_writes(&copies) {
            return;
        }
        self.unchanged.retain(|owner, copy| copies.get(owner) == Some(&*copy));
        if self.unchanged.is_empty() {
            *self = Self::new(copies, self.changes + 1);
        }
    }
}

/// Compares the timestamps as well as the vector clocks, because the removal of an element advances only the former.
fn have_same_latest_writes(copies: &OwnerCopies) -> bool {
    let entries = copies.values().filter(|copy| !copy.may_be_evicted).map(|copy| copy.entry.as_ref());
    let latest = entries.map(|entry| entry.map(|entry| (entry.written_at_ms, &entry.clock)));
    BTreeSet::from_iter(latest).len() == 1
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns two unequal copies of a set, given the latest write that each has received.
    fn unequal_copies(latest_a: u64, latest_b: u64) -> OwnerCopies {
        let copy = |owner: &str, latest: u64| {
            let entry = json!({
                "type": "set", "is_live": true, "bytes": 1, "written_at_ms": latest, "writer": "a",
                "version": format!("{owner}{latest}"), "clock": [["a", latest]],
            });
            json!({ "entry": entry, "may_be_evicted": false, "evicts_persistent": false })
        };
        let copies = json!({ "a": copy("a", latest_a), "b": copy("b", latest_b) });
        serde_json::from_str(&copies.to_string()).unwrap()
    }

    #[test]
    fn only_a_write_in_flight_restarts_the_wait() {
        let mut suspect = Suspect::new(unequal_copies(1, 1), 0);
        suspect.observe(unequal_copies(2, 2));
        assert_eq!(suspect.changes, 0);
        suspect.observe(unequal_copies(4, 3));
        assert_eq!(suspect.changes, 1);
    }
}
