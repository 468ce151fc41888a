//! Decides how long a starting node waits for silent nodes, which may have the cluster's data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::time::Instant;

/// A shorter wait is part of every start, and is not reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// Maximum number of addresses whose node is remembered.
const ADDRESSES_LIMIT: usize = 4096;

/// A seed, or a member of the latest snapshot, that is not connected.
#[derive(Debug, Clone)]
pub(crate) struct SilentNode {
    /// The member's name, the seed's address, or its host and port if they do not resolve.
    pub(crate) label: String,
    pub(crate) addr: Option<SocketAddr>,
}

/// The state of a [`SeedWait`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum WaitState {
    #[default]
    NotWaiting,
    /// The wait has just begun.
    Connecting,
    Waiting(Vec<String>),
    /// The node continues without these nodes.
    TimedOut(Vec<String>),
}

/// The wait of a node that knows no cluster. Does no I/O: call [`update`](Self::update) periodically.
#[derive(Debug, Default)]
pub(crate) struct SeedWait {
    /// The node that last answered at each dialed address. It may be connected through another address.
    answered: BTreeMap<SocketAddr, NodeId>,
    silent: Vec<SilentNode>,
    forgotten: BTreeSet<String>,
    since: Option<Instant>,
    state: WaitState,
}

impl SilentNode {
    /// Returns the words by which an operator can refer to this node.
    fn aliases(&self) -> Vec<String> {
        let mut aliases = vec![self.label.clone()];
        aliases.extend(self.addr.map(|addr| addr.to_string()));
        aliases
    }
}

impl SeedWait {
    pub(crate) fn state(&self) -> &WaitState {
        &self.state
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.state, WaitState::Connecting | WaitState::Waiting(_))
    }

    pub(crate) fn handle_answer(&mut self, addr: SocketAddr, node: &NodeId) {
        if self.answered.len() < ADDRESSES_LIMIT {
            self.answered.insert(addr, node.clone());
        }
    }

    pub(crate) fn node_at(&self, addr: SocketAddr) -> Option<NodeId> {
        self.answered.get(&addr).cloned()
    }

    /// Sets the nodes that are silent now. Returns whether the state has changed.
    pub(crate) fn update(
        &mut self,
        mut silent: Vec<SilentNode>,
        limit: Option<Duration>,
        now: Instant,
    ) -> bool {
        silent.retain(|node| !node.aliases().iter().any(|alias| self.forgotten.contains(alias)));
        let labels = Vec::from_iter(silent.iter().map(|node| node.label.clone()));
        self.since = (!silent.is_empty()).then(|| self.since.unwrap_or(now));
        self.silent = silent;

        let state = match self.since.map(|since| now.saturating_duration_since(since)) {
            None => WaitState::NotWaiting,
            Some(waited) if waited < REPORT_AFTER => WaitState::Connecting,
            Some(waited) if limit.is_some_and(|limit| waited >= limit) => WaitState::TimedOut(labels),
            Some(_) => WaitState::Waiting(labels),
        };
        let has_changed = state != self.state;
        self.state = state;
        has_changed
    }

    /// Stops waiting for the node with this name or address. Returns whether it was silent.
    pub(crate) fn forget(&mut self, alias: &str) -> bool {
        for aliases in self.silent.iter().map(SilentNode::aliases) {
            if aliases.iter().any(|known| known == alias) {
                self.forgotten.extend(aliases);
            }
        }
        self.forgotten.contains(alias)
    }

    /// Stops waiting for the nodes that a seed's name leads to, or may lead to later.
    pub(crate) fn forget_name(&mut self, name: &str, addrs: &[SocketAddr]) {
        self.forgotten.insert(name.to_owned());
        self.forgotten.extend(addrs.iter().map(SocketAddr::to_string));
    }

    /// Returns whether an operator has ended the wait, and no other node is silent.
    pub(crate) fn is_given_up(&self) -> bool {
        !self.forgotten.is_empty() && self.silent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(120);

    fn silent() -> Vec<SilentNode> {
        vec![SilentNode { label: "c".to_owned(), addr: Some(SocketAddr::from(([10, 0, 0, 3], 7400))) }]
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_at_its_limit_and_restarts_after_an_answer() {
        let began = Instant::now();
        for limit in [Some(LIMIT), None] {
            let mut wait = SeedWait::default();
            wait.update(silent(), limit, began);
            assert!(wait.is_waiting());
            wait.update(silent(), limit, began + LIMIT);
            assert_eq!(wait.is_waiting(), limit.is_none());

            wait.update(Vec::new(), limit, began + LIMIT);
            assert!(!wait.is_waiting());
            wait.update(silent(), limit, began + LIMIT);
            assert!(wait.is_waiting());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn member_is_forgotten_by_name_or_address() {
        for (alias, is_known) in [("c", true), ("10.0.0.3:7400", true), ("d", false)] {
            let mut wait = SeedWait::default();
            wait.update(silent(), None, Instant::now());
            assert_eq!(wait.forget(alias), is_known);
            wait.update(silent(), None, Instant::now());
            assert_eq!(wait.is_waiting(), !is_known);
        }
    }
}
