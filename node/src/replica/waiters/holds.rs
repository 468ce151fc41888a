//! The commands that wait for a key or for the end of turns, in the order in which they can be admitted.
//!
//! Only the first command of a line is woken. It wakes the next one when it leaves, for whatever reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use super::Interest;

/// The reason that a command must wait.
#[derive(Debug, Clone)]
pub(super) struct Hold {
    /// The key that is in use or reserved, or `None` if the command follows the turns on all keys.
    pub(super) key: Option<Bytes>,
    pub(super) spares: Option<Interest>,
    /// The command waits only for places below this number, or for such turns if it has no key.
    pub(super) before: u64,
}

/// Commands by [`Hold::before`] and arrival. If one of them must wait, so must all later ones.
type HeldLine = BTreeMap<(u64, u64), Arc<Notify>>;

#[derive(Debug, Default)]
pub(super) struct Holds {
    /// The lines by key and by the waiters that their commands spare. No inner map is empty.
    lines: BTreeMap<Option<Bytes>, BTreeMap<Option<Interest>, HeldLine>>,
    latest: u64,
}

impl Holds {
    /// Adds a command. Returns its number and the length of its line.
    pub(super) fn insert(&mut self, hold: &Hold, woken: Arc<Notify>) -> (u64, usize) {
        self.latest += 1;
        let line = self.lines.entry(hold.key.clone()).or_default().entry(hold.spares).or_default();
        line.insert((hold.before, self.latest), woken);
        (self.latest, line.len())
    }

    pub(super) fn remove(&mut self, hold: &Hold, number: u64) {
        let Some(lines) = self.lines.get_mut(&hold.key) else { return };
        lines.retain(|_, line| {
            line.remove(&(hold.before, number));
            !line.is_empty()
        });
        if lines.is_empty() {
            self.lines.remove(&hold.key);
        }
    }

    /// Returns the first command of each line of `key`, if it passes `is_lifted`.
    pub(super) fn due(&self, key: Option<&Bytes>, is_lifted: impl Fn(&Hold) -> bool) -> Vec<Arc<Notify>> {
        let mut due = Vec::new();
        for (&spares, line) in self.lines.get(&key.cloned()).into_iter().flatten() {
            if let Some((&(before, _), woken)) = line.first_key_value()
                && is_lifted(&Hold { key: key.cloned(), spares, before })
            {
                due.push(Arc::clone(woken));
            }
        }
        due
    }
}
