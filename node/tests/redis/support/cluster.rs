//! A cluster of in-process nodes with Redis ports.

use std::ops::Deref;

use rumour::{ClusterKey, NodeBuilder};

use super::{Door, Equip, eventually};
use crate::shared::embedded::{is_settled, member, new_key};

/// The running nodes, in the order in which they were started. They are named `n0`, `n1` and so on, so the
/// first one is the primary if all own every key.
pub(crate) struct Nodes {
    doors: Vec<Door>,
    key: ClusterKey,
    settings: Box<dyn Fn(NodeBuilder) -> NodeBuilder>,
    equip: Equip,
}

impl Nodes {
    /// Starts `count` nodes with the same settings, and waits until the cluster has settled.
    pub(crate) fn start(count: usize, settings: impl Fn(NodeBuilder) -> NodeBuilder + 'static) -> Self {
        Self::start_equipped(count, settings, |door, _| door)
    }

    /// Like [`start`](Self::start), and lets `equip` change each listener.
    pub(crate) fn start_equipped(
        count: usize,
        settings: impl Fn(NodeBuilder) -> NodeBuilder + 'static,
        equip: Equip,
    ) -> Self {
        let mut nodes = Self { doors: Vec::new(), key: new_key(), settings: Box::new(settings), equip };
        (0..count).for_each(|_| nodes.add());
        nodes
    }

    pub(crate) fn add(&mut self) {
        self.add_named(&format!("n{}", self.doors.len()));
    }

    pub(crate) fn add_named(&mut self, name: &str) {
        let seeds = self.doors.iter().map(|door| &door.node);
        let door = Door::open_equipped(
            |node| member((self.settings)(node), name, &self.key, seeds),
            |_| {},
            self.equip,
        );
        self.doors.push(door);
        eventually("the cluster has settled", || self.iter().all(|door| is_settled(&door.node, self.len())));
    }

    /// Removes a node from the list, and leaves it running. The later nodes move up by one index.
    pub(crate) fn take(&mut self, index: usize) -> Door {
        self.doors.remove(index)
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
