//! Keeps dead incarnations from being passed on for ever. No I/O.
//!
//! chitchat adopts every incarnation that a digest lists, and lists it for minutes in turn. While nodes start more often
//! than that, each would inherit all earlier incarnations, until the digest is full and joins are refused. A node
//! therefore lists an incarnation with [`NO_HEARTBEAT`] if it has never seen that heartbeat rise, and its peers do not
//! adopt such an entry. The verdict takes two samples, so a node that starts before it still inherits the entry.
//!
//! Until the incarnation expires, chitchat sends its few facts in every round to each peer that does not list it. The
//! entry stays in the digest so that only the newest nodes receive them.

use std::collections::BTreeMap;
use std::time::Duration;

use chitchat::ChitchatId;
use tokio::time::Instant;

/// Marks a stale entry of a digest. Real heartbeats begin at one, and chitchat ignores those that do not rise.
pub(super) const NO_HEARTBEAT: u64 = 0;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq)]
enum Progress {
    /// The incarnation had this heartbeat in its only sample.
    New(u64),
    /// The heartbeat has stayed at this value since the first sample.
    Stale(u64),
    Risen,
}

/// Finds the incarnations that had already stopped when this node learned of them.
#[derive(Default)]
pub(super) struct StaleIncarnations {
    progress: BTreeMap<ChitchatId, Progress>,
    sampled_at: Option<Instant>,
}

impl StaleIncarnations {
    /// Takes a sample of the heartbeats of all known incarnations, if one is due.
    pub(super) fn handle_heartbeats<'a>(
        &mut self,
        heartbeats: impl Iterator<Item = (&'a ChitchatId, u64)>,
        now: Instant,
    ) {
        if self.sampled_at.is_some_and(|at| now < at + SAMPLE_INTERVAL) {
            return;
        }
        self.sampled_at = Some(now);
        let before = std::mem::take(&mut self.progress);
        for (id, heartbeat) in heartbeats {
            let progress = match before.get(id).copied() {
                None => Progress::New(heartbeat),
                Some(Progress::New(first) | Progress::Stale(first)) if first == heartbeat => {
                    Progress::Stale(first)
                }
                Some(_) => Progress::Risen,
            };
            self.progress.insert(id.clone(), progress);
        }
    }

    pub(super) fn has_any(&self) -> bool {
        self.progress.values().any(|progress| matches!(progress, Progress::Stale(_)))
    }

    /// Returns whether an incarnation whose heartbeat is now `heartbeat` is stale.
    pub(super) fn contains(&self, id: &ChitchatId, heartbeat: u64) -> bool {
        self.progress.get(id) == Some(&Progress::Stale(heartbeat))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_is_stale_only_until_its_heartbeat_first_rises() {
        let id = ChitchatId::new("a".to_owned(), 1, ([10, 0, 0, 1], 1).into());
        let began = Instant::now();
        let mut stale = StaleIncarnations::default();
        let verdicts = [(0, 7), (1, 7), (2, 7), (3, 8), (4, 8), (60, 8)].map(|(seconds, heartbeat)| {
            stale.handle_heartbeats([(&id, heartbeat)].into_iter(), began + Duration::from_secs(seconds));
            stale.contains(&id, heartbeat)
        });
        assert_eq!(verdicts, [false, false, true, false, false, false]);
    }
}
