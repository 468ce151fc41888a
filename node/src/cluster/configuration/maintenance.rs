//! Maintenance windows, during which an operator lets an unreachable node remain a member.

use std::collections::BTreeMap;
use std::time::Duration;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use crate::cluster::placement::MEMBERS_LIMIT;

/// The maximum length of a maintenance window. The member's keys have one copy less throughout.
pub(crate) const MAINTENANCE_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// A maintenance window set by an operator. The most recently set window wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Window {
    /// When the window was set. Both times are in milliseconds since the Unix epoch.
    set_at_ms: u64,
    until_ms: u64,
}

/// The maintenance windows by member. Nodes exchange the whole map.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Maintenance(BTreeMap<NodeId, Window>);

impl Maintenance {
    /// Sets a member's window, overriding the known one even if that was set by a clock that is ahead.
    pub(crate) fn set_window(&mut self, node: NodeId, until_ms: u64, now_ms: u64) {
        let set_at_ms = self.0.get(&node).map_or(now_ms, |known| now_ms.max(known.set_at_ms + 1));
        self.merge(Self(BTreeMap::from([(node, Window { set_at_ms, until_ms })])), now_ms);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Merges another node's windows. Returns whether any was new.
    pub(crate) fn merge(&mut self, other: Self, now_ms: u64) -> bool {
        // Keep an ended window as long as an earlier window that it overrides could still be active.
        let matters =
            |window: &Window| window.set_at_ms.abs_diff(now_ms) <= MAINTENANCE_LIMIT.as_millis() as u64;
        self.0.retain(|_, window| matters(window));
        let mut is_new = false;
        for (node, window) in other.0.into_iter().filter(|(_, window)| matters(window)) {
            if self.0.get(&node).map_or(self.0.len() < MEMBERS_LIMIT, |known| *known < window) {
                self.0.insert(node, window);
                is_new = true;
            }
        }
        is_new
    }

    /// Returns the end of a member's maintenance window, if one is active.
    pub(crate) fn until_ms(&self, node: &NodeId, now_ms: u64) -> Option<u64> {
        self.0.get(node).map(|window| window.until_ms).filter(|until_ms| now_ms < *until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::placement::testing::name;

    #[test]
    fn latest_window_wins_although_its_clock_is_behind() {
        let mut ahead = Maintenance::default();
        ahead.set_window(name(1), 9_000, 2_000);
        let mut behind = ahead.clone();
        behind.set_window(name(1), 3_000, 1_000);
        assert!(!behind.merge(ahead.clone(), 2_000));
        assert_eq!([(); 2].map(|()| ahead.merge(behind.clone(), 2_000)), [true, false]);
        assert_eq!([2_999, 3_000].map(|now_ms| ahead.until_ms(&name(1), now_ms)), [Some(3_000), None]);
    }

    #[test]
    fn windows_are_bounded_in_number_and_in_age() {
        let (mut windows, limit_ms) = (Maintenance::default(), MAINTENANCE_LIMIT.as_millis() as u64);
        (0..=MEMBERS_LIMIT).for_each(|node| windows.set_window(name(node), 1, 0));
        windows.merge(Maintenance::default(), limit_ms);
        assert_eq!((windows.0.len(), windows.is_empty()), (MEMBERS_LIMIT, false));
        assert!(!windows.merge(windows.clone(), limit_ms + 1) && windows.is_empty());
    }
}
