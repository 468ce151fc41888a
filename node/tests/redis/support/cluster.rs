//! A cluster of in-process nodes with Redis ports.

use std::ops::Deref;

use rumour::{ClusterKey, NodeBuilder};

use super::{Door, Reply, eventually};

/// The running nodes, in the order in which they were started. They are named `n0`, `n1` and so on, so the
/// first one is the primary if all own every key.
pub(crate) struct Nodes {
    doors: Vec<Door>,
    key: ClusterKey,
    settings: Box<dyn Fn(NodeBuilder) -> NodeBuilder>,
}

impl Nodes {
    /// Starts `count` nodes with the same settings, and waits until the cluster has settled.
    pub(crate) fn start(count: usize, settings: impl Fn(NodeBuilder) -> NodeBuilder + 'static) -> Self {
        let key = ClusterKey::generate().unwrap();
        let mut nodes = Self { doors: Vec::new(), key, settings: Box::new(settings) };
        (0..count).for_each(|_| nodes.add());
        nodes
    }

    pub(crate) fn add(&mut self) {
        self.add_named(&format!("n{}", self.doors.len()));
    }

    pub(crate) fn add_named(&mut self, name: &str) {
        let seeds = self.doors.iter().map(|door| door.node.addr().to_string());
        let named = |node| (self.settings)(node).name(name).cluster_key(self.key.clone());
        let door = Door::open_on(|node| seeds.fold(named(node), NodeBuilder::seed), |_| {});
        self.doors.push(door);
        for door in &self.doors {
            eventually("the cluster has settled", || {
                let status = door.node.status();
                let is_complete = |members: usize| members == self.doors.len();
                status.configuration.is_some_and(|known| known.caught_up && is_complete(known.members.len()))
                    && !status.slots.moving
            });
        }
    }

    /// Stops a node gracefully. The later nodes move up by one index.
    pub(crate) fn stop(&mut self, index: usize) {
        self.doors.remove(index).stop();
    }

    /// Stops a node without notifying its peers. The later nodes move up by one index.
    pub(crate) fn crash(&mut self, index: usize) {
        self.doors.remove(index);
    }
}

impl Deref for Nodes {
    type Target = [Door];

    fn deref(&self) -> &[Door] {
        &self.doors
    }
}

/// Returns the single-line reply `text`, whose first byte is its type.
pub(crate) fn line(text: &str) -> Reply {
    Reply::Line(text.to_owned())
}

/// Returns whether a reply is an error that starts with `start`.
pub(crate) fn is_error(reply: &Reply, start: &str) -> bool {
    matches!(reply, Reply::Line(line) if line.strip_prefix('-').is_some_and(|error| error.starts_with(start)))
}
