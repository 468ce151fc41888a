//! Members that keep their place while they are away, as an operator says.

use std::collections::BTreeMap;
use std::time::Duration;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use crate::cluster::placement::MEMBERS_LIMIT;

/// The longest that a place is kept: its keys have one copy less all the while.
pub(crate) const MAINTENANCE_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// What an operator has said of a member. The later word holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Window {
    /// Both in milliseconds since the Unix epoch.
    said_ms: u64,
    until_ms: u64,
}

/// The windows by member. Nodes tell each other all of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Maintenance(BTreeMap<NodeId, Window>);

impl Maintenance {
    /// Overrides what is known of a member, whatever clock that was said by.
    pub(crate) fn say(&mut self, node: NodeId, until_ms: u64, now_ms: u64) {
        let said_ms = self.0.get(&node).map_or(now_ms, |known| now_ms.max(known.said_ms + 1));
        self.merge(Self(BTreeMap::from([(node, Window { said_ms, until_ms })])), now_ms);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives whether there was anything new.
    pub(crate) fn merge(&mut self, other: Self, now_ms: u64) -> bool {
        // One that has ended is kept for as long as an earlier one could still last.
        let matters =
            |window: &Window| window.said_ms.abs_diff(now_ms) <= MAINTENANCE_LIMIT.as_millis() as u64;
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

    /// Until when a member's place is kept, if it is.
    pub(crate) fn until_ms(&self, node: &NodeId, now_ms: u64) -> Option<u64> {
        self.0.get(node).map(|window| window.until_ms).filter(|until_ms| now_ms < *until_ms)
    }
}
