//! Who has what a client waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cluster::configuration::ConfigProgress;
use crate::consistency::Consistency;

/// Changes of which somebody waits to hear that peers have taken them in.
#[derive(Debug, Default)]
pub(crate) struct AckTracker {
    state: Mutex<State>,
    news: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    level: Consistency,
    /// Keys of which others hold something else than this node.
    doubted: BTreeSet<Bytes>,
    /// By slot, as each has owners of its own.
    changes: BTreeMap<u16, Changes>,
    /// Where this node stood when what comes next was found to need no reading from other owners before.
    unread: Option<ConfigProgress>,
    /// What was written so.
    replaced: BTreeMap<Bytes, Replaced>,
    /// Whether any of the changes lay below what an incarnation held already.
    overtaken: bool,
    /// Whether other keys may hang on any of those that changed.
    cascaded: bool,
}

/// What a key was set to, whatever it held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replaced {
    pub(crate) value: Bytes,
    pub(crate) expires_at_ms: Option<u64>,
}

/// The changes in one slot.
#[derive(Debug, Default)]
struct Changes {
    made: usize,
    /// How many of them each incarnation has acknowledged, and where it stood with the last.
    acknowledged: BTreeMap<u64, (usize, ConfigProgress)>,
}

impl AckTracker {
    /// The slot for what is no change of one key.
    pub(crate) const EVERYTHING: u16 = u16::MAX;

    /// One whose news goes where that of others goes as well.
    pub(crate) fn telling(news: &Arc<Notify>) -> Self {
        Self { news: news.clone(), ..Self::default() }
    }

    /// One for what is written next, as long as nothing is read before.
    pub(crate) fn next(&self) -> Arc<Self> {
        let next = Self::default();
        next.set_unread(self.unread());
        Arc::new(next)
    }

    /// So many owners are to take in what changes; of several demands the highest counts.
    pub(crate) fn demand(&self, level: Consistency) {
        let mut state = self.state.lock();
        state.level = state.level.max(level);
    }

    /// How many owners were demanded.
    pub(crate) fn level(&self) -> Consistency {
        self.state.lock().level
    }

    /// Of the keys that come next these are held differently elsewhere.
    pub(crate) fn doubt(&self, keys: BTreeSet<Bytes>) {
        self.state.lock().doubted = keys;
    }

    /// Whether a key is held differently elsewhere. It is sent there then: the next time it is not.
    pub(crate) fn take_doubt(&self, key: &[u8]) -> bool {
        self.state.lock().doubted.remove(key)
    }

    /// One more change in a slot is on its way.
    pub(crate) fn add(&self, slot: u16) {
        self.state.lock().changes.entry(slot).or_default().made += 1;
    }

    /// What comes next is written before other owners were read from: this node stands there. `None`: after.
    pub(crate) fn set_unread(&self, unread: Option<ConfigProgress>) {
        self.state.lock().unread = unread;
    }

    /// Where this node stood when that was said last.
    pub(crate) fn unread(&self) -> Option<ConfigProgress> {
        self.state.lock().unread
    }

    /// Remembers what a key was set to, if other owners were not read from before.
    pub(crate) fn replaced(&self, key: &[u8], with: impl FnOnce() -> Replaced) {
        let mut state = self.state.lock();
        if state.unread.is_some() {
            state.replaced.insert(Bytes::copy_from_slice(key), with());
        }
    }

    /// Whether anything was written before other owners were read from.
    pub(crate) fn has_replaced(&self) -> bool {
        !self.state.lock().replaced.is_empty()
    }

    /// What that was.
    pub(crate) fn take_replaced(&self) -> BTreeMap<Bytes, Replaced> {
        std::mem::take(&mut self.state.lock().replaced)
    }

    /// Other keys may hang on one that changed.
    pub(crate) fn cascade(&self) {
        self.state.lock().cascaded = true;
    }

    /// Whether they may.
    pub(crate) fn has_cascaded(&self) -> bool {
        self.state.lock().cascaded
    }

    /// Whether any of the changes lay below what an incarnation held that took it in.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.state.lock().overtaken
    }

    /// An incarnation has taken one of the changes in a slot in, which was `overtaken` if it held something later.
    pub(crate) fn acknowledge(&self, slot: u16, incarnation: u64, progress: ConfigProgress, overtaken: bool) {
        let mut state = self.state.lock();
        state.overtaken |= overtaken;
        let changes = state.changes.entry(slot).or_default();
        let acknowledged = changes.acknowledged.entry(incarnation).or_default();
        *acknowledged = (acknowledged.0 + 1, progress);
        drop(state);
        self.news.notify_one();
    }

    /// Whether there is anything to wait for.
    pub(crate) fn has_changes(&self) -> bool {
        !self.state.lock().changes.is_empty()
    }

    /// The slots that something changed in, each with the incarnations that have taken all of its changes in and where each stood then.
    pub(crate) fn holders(&self) -> Vec<(u16, BTreeMap<u64, ConfigProgress>)> {
        let state = self.state.lock();
        let of = |(slot, changes): (&u16, &Changes)| {
            let all = changes.acknowledged.iter().filter(|(_, (count, _))| *count >= changes.made);
            (*slot, all.map(|(incarnation, (_, progress))| (*incarnation, *progress)).collect())
        };
        state.changes.iter().map(of).collect()
    }

    /// Whether an incarnation has taken in all changes.
    pub(crate) fn is_held_by(&self, incarnation: u64) -> bool {
        let held = |changes: &Changes| {
            changes.acknowledged.get(&incarnation).is_some_and(|(count, _)| *count >= changes.made)
        };
        self.state.lock().changes.values().all(held)
    }

    /// Returns when another incarnation may have taken something in.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }
}
