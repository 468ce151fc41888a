//! Merkle digests: the tree of hashes that summarises a replica's keys for anti-entropy.
//!
//! ```text
//!                root              MerkleTree::root     summed for each request
//!              /      \
//!         group  ...  group        MerkleTree::groups   summed for each request
//!        /     \
//!     slot ... slot                Replica::cells       updated by every write
//!    /    \
//!  key ... key                     Replica::scan        read only if the roots differ
//! ```
//!
//! A leaf is a key's [`Position`] and version, and every node above it is a [`Cell`]. The tree differs from a
//! textbook Merkle tree in two ways:
//!
//! - A parent is the sum of its children, not a hash of their concatenation. A write therefore updates its
//!   slot's cell in constant time, without reading other keys. The sums detect differences between trusted
//!   replicas, and are not cryptographic proofs.
//! - Groups are not stored. To descend, a replica builds another [`MerkleTree`] with smaller groups over the
//!   slots of the groups that differ.
//!
//! This module has no messages. [`reconcile`](crate::reconcile) is the protocol that compares two trees.

mod cell;
mod scan;
mod tree;

use serde::{Deserialize, Serialize};

pub(crate) use cell::mix;
pub use cell::{Cell, DigestKey};
pub(crate) use scan::{Located, Scan, Summary};
pub(crate) use tree::{Digests, MerkleTree, choose, group_range, locate, surplus};

/// Read access to one replica's current keys, which may change between any two calls.
pub trait Replica {
    /// Returns the cells of `slots`, in the same order.
    fn cells(&self, slots: &[u16]) -> Vec<Cell>;

    /// Calls `visit` with the key hash and version of every key in `slot`, in any order.
    fn scan(&self, slot: u16, visit: impl FnMut(u64, u64));
}

/// The location of a key: its slot and hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The key's slot.
    pub slot: u16,
    /// The key's keyed hash ([`DigestKey::key_hash`]).
    pub hash: u64,
}
