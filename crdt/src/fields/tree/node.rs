//! The nodes of the tree, and how they are split and joined.

use std::sync::Arc;

use super::chunk::{Chunk, Record};
use super::{Attachment, equal_keys};
use crate::fields::FieldName;

/// A branch with more children is split.
const CHILDREN_LIMIT: usize = 64;

/// A node with its totals, which can be read without a cache miss.
#[derive(Clone)]
pub(super) struct Subtree<T> {
    pub(super) len: usize,
    pub(super) heap_bytes: usize,
    node: Arc<Node<T>>,
}

#[derive(Clone)]
enum Node<T> {
    Leaf(Chunk<T>),
    /// At least two children of the same height.
    Branch(Vec<Child<T>>),
}

#[derive(Clone)]
struct Child<T> {
    /// Unused in the first child of a branch.
    floor: Floor,
    subtree: Subtree<T>,
}

/// A key and a name that are above all records of the previous child, and above none of this child.
#[derive(Clone, Default)]
struct Floor {
    key: u64,
    /// `None` stands for the empty name, which suffices unless the previous child ends with the same key.
    name: Option<FieldName>,
}

impl Floor {
    fn between<T>(below: Record<'_, T>, above: Record<'_, T>) -> Self {
        let name = (below.key() == above.key()).then(|| {
            let below = below.name().as_bytes();
            let above = above.name().as_bytes();
            above[..=below.iter().zip(above).take_while(|(one, other)| one == other).count()].into()
        });
        Self { key: above.key(), name }
    }

    fn name(&self) -> &[u8] {
        self.name.as_deref().unwrap_or_default()
    }
}

/// Returns the index of the child in which a record belongs.
#[inline]
fn route<T>(children: &[Child<T>], key: u64, name: &[u8]) -> usize {
    let later = &children[1..];
    let equal = equal_keys(later, key, |child| child.floor.key);
    equal.start + later[equal].partition_point(|child| child.floor.name() <= name)
}

impl<T> Node<T> {
    fn is_overfull(&self) -> bool {
        match self {
            Self::Leaf(chunk) => chunk.is_overfull(),
            Self::Branch(children) => children.len() > CHILDREN_LIMIT,
        }
    }

    fn is_sparse(&self) -> bool {
        match self {
            Self::Leaf(chunk) => chunk.is_sparse(),
            Self::Branch(children) => children.len() < CHILDREN_LIMIT / 4,
        }
    }

    /// Returns the number of records and the heap usage.
    fn totals(&self) -> (usize, usize) {
        /// The reference counts, and the allocator's share of three allocations.
        const OVERHEAD_BYTES: usize = 64;
        let own = OVERHEAD_BYTES + size_of::<Self>();
        match self {
            Self::Leaf(chunk) => (chunk.len(), own + chunk.heap_bytes()),
            Self::Branch(children) => children.iter().fold((0, own), |(len, bytes), child| {
                let entry = size_of::<Child<T>>() + child.floor.name().len();
                (len + child.subtree.len, bytes + entry + child.subtree.heap_bytes)
            }),
        }
    }
}

impl<T> Subtree<T> {
    pub(super) fn empty() -> Self {
        Self::new(Node::Leaf(Chunk::default()))
    }

    fn new(node: Node<T>) -> Self {
        let (len, heap_bytes) = node.totals();
        Self { len, heap_bytes, node: Arc::new(node) }
    }

    fn recount(&mut self) {
        (self.len, self.heap_bytes) = self.node.totals();
    }

    /// Returns the chunk in which a record belongs, and passes the length of each subtree before it to `passed`.
    #[inline]
    pub(super) fn chunk_of(&self, key: u64, name: &[u8], mut passed: impl FnMut(usize)) -> &Chunk<T> {
        let mut node = &*self.node;
        loop {
            match node {
                Node::Leaf(chunk) => return chunk,
                Node::Branch(children) => {
                    let at = route(children, key, name);
                    children[..at].iter().for_each(|child| passed(child.subtree.len));
                    node = &children[at].subtree.node;
                }
            }
        }
    }

    pub(super) fn at(&self, mut rank: usize) -> Option<Record<'_, T>> {
        match &*self.node {
            Node::Leaf(chunk) => (rank < chunk.len()).then_some(Record { chunk, slot: rank }),
            Node::Branch(children) => {
                for Child { subtree, .. } in children {
                    if rank < subtree.len {
                        return subtree.at(rank);
                    }
                    rank -= subtree.len;
                }
                None
            }
        }
    }
}

impl<T: Attachment> Subtree<T> {
    /// Changes the chunk in which a record belongs, in the tree of which this is the root.
    pub(super) fn change(&mut self, key: u64, name: &[u8], change: &mut dyn FnMut(&mut Chunk<T>)) {
        self.descend(key, name, change);
        if let Some(upper) = self.split_if_overfull() {
            *self = Self::new(Node::Branch(vec![
                Child { floor: Floor::default(), subtree: self.clone() },
                upper,
            ]));
        } else if let Node::Branch(children) = &*self.node
            && let [only] = &children[..]
        {
            *self = only.subtree.clone();
        }
    }

    /// Copies the shared nodes on the way to the chunk. This node may be left overfull or sparse.
    fn descend(&mut self, key: u64, name: &[u8], change: &mut dyn FnMut(&mut Chunk<T>)) {
        let children = match Arc::make_mut(&mut self.node) {
            Node::Branch(children) => children,
            Node::Leaf(chunk) => {
                change(chunk);
                return self.recount();
            }
        };
        let mut at = route(children, key, name);
        let child = &mut children[at].subtree;
        let len = child.len;
        let heap_bytes = child.heap_bytes;
        child.descend(key, name, change);
        if child.node.is_sparse() {
            at = at.min(children.len() - 2);
            let next = children.remove(at + 1);
            children[at].subtree.join(next);
        } else if !child.node.is_overfull() {
            self.len = self.len + child.len - len;
            self.heap_bytes = self.heap_bytes + child.heap_bytes - heap_bytes;
            return;
        }
        if let Some(upper) = children[at].subtree.split_if_overfull() {
            children.insert(at + 1, upper);
        }
        self.recount();
    }

    fn split_if_overfull(&mut self) -> Option<Child<T>> {
        if !self.node.is_overfull() {
            return None;
        }
        let (floor, upper) = match Arc::make_mut(&mut self.node) {
            Node::Leaf(chunk) => {
                let upper = chunk.split();
                let below = Record { chunk, slot: chunk.len() - 1 };
                (Floor::between(below, Record { chunk: &upper, slot: 0 }), Node::Leaf(upper))
            }
            Node::Branch(children) => {
                let mut upper = children.split_off(children.len() / 2);
                children.shrink_to_fit();
                (std::mem::take(&mut upper[0].floor), Node::Branch(upper))
            }
        };
        self.recount();
        Some(Child { floor, subtree: Self::new(upper) })
    }

    fn join(&mut self, Child { floor, subtree: next }: Child<T>) {
        match (Arc::make_mut(&mut self.node), &*next.node) {
            (Node::Leaf(chunk), Node::Leaf(next)) => chunk.join(next),
            (Node::Branch(children), Node::Branch(next)) => {
                let first = children.len();
                children.extend_from_slice(next);
                children[first].floor = floor;
            }
            _ => unreachable!("siblings have the same height"),
        }
        self.recount();
    }
}

#[cfg(test)]
impl<T> Subtree<T> {
    /// Checks the totals and the size of every node, and returns the height.
    pub(super) fn assert_balanced(&self, is_root: bool) -> usize {
        assert_eq!((self.len, self.heap_bytes), self.node.totals());
        assert!(self.len > 0 && !self.node.is_overfull() && (is_root || !self.node.is_sparse()));
        let Node::Branch(children) = &*self.node else { return 1 };
        let heights = Vec::from_iter(children.iter().map(|child| child.subtree.assert_balanced(false)));
        assert!(heights.len() >= 2 && heights.iter().all(|height| *height == heights[0]));
        heights[0] + 1
    }
}
