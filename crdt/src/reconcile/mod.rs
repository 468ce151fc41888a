//! Set reconciliation: finds the keys that differ between two replicas with few bytes and round trips.
//!
//! The replicas descend a Merkle tree of [`Cell`](crate::Cell)s, from the root through groups of slots to
//! keys. An [`Initiator`] sends requests and a [`Responder`] answers them, keeping no state between requests.
//! Neither does I/O: they consume and produce messages, and read their local keys through [`Replica`]. Both
//! sides must already agree on which slots to compare.
//!
//! 1. *Find the groups.* The initiator splits the slots into a few groups. It sends the root's fingerprint
//!    and a short digest of each group's summed cells. If nothing differs, the comparison ends. Otherwise the
//!    response lists the groups that differ. If most groups differ, it adds a sample from which the initiator
//!    estimates the number of differing keys.
//! 2. *Find the keys.* The initiator splits the differing groups into many smaller groups and sends their
//!    digests. The response lists the groups that differ and adds a sketch of their keys. The initiator
//!    subtracts its own sketch and decodes the remainder.
//!
//! The differences are thus known after two round trips, and entries can be exchanged in the third. If about
//! half of the keys or more differ, as when a node starts empty, the initiator stops after the first round
//! trip and reports that the slots must be listed in full.
//!
//! ```
//! use rumour_crdt::reconcile::{Initiator, Malformed, Replica, Responder, Step};
//! use rumour_crdt::{Cell, DigestKey};
//!
//! /// Hashes of keys, and versions, in a single slot.
//! struct Few(Vec<(u64, u64)>);
//!
//! impl Replica for Few {
//!     fn cells(&self, slots: &[u16]) -> Vec<Cell> {
//!         let mut cell = Cell::default();
//!         self.0.iter().for_each(|(hash, version)| cell.insert(&DigestKey::new(&[7; 32]), *hash, *version));
//!         vec![cell; slots.len()]
//!     }
//!
//!     fn scan(&self, _slot: u16, mut visit: impl FnMut(u64, u64)) {
//!         self.0.iter().for_each(|(hash, version)| visit(*hash, *version));
//!     }
//! }
//!
//! let here = Few((0..100).map(|n| (n << 32, 1)).collect());
//! let there = Few((0..100).map(|n| (n << 32, if n == 42 { 2 } else { 1 })).collect());
//!
//! let slots = vec![9];
//! let mut initiator = Initiator::new(slots.clone(), 1234);
//! let mut found = Vec::new();
//! loop {
//!     match initiator.step(&here) {
//!         Step::Working => {}
//!         Step::Ask(request) => {
//!             let mut responder = Responder::new(&slots, &request)?;
//!             let answer = std::iter::repeat_with(|| responder.step(&there)).flatten().next();
//!             initiator.answer(&answer.expect("comes in the end").bytes)?;
//!         }
//!         Step::Found(more) => found.extend(more),
//!         Step::Done => break,
//!     }
//! }
//! assert!(initiator.to_list().is_empty());
//! assert_eq!(found.len(), 1);
//! assert_eq!((found[0].slot, found[0].hash), (9, 42 << 32));
//! # Ok::<(), Malformed>(())
//! ```
//!
//! # Verification
//!
//! A short digest may collide and hide a differing group. Each response therefore includes a 64-bit
//! fingerprint of the sum of all groups that seem equal, which the initiator checks against the cells that it
//! computed the digests from. A sketch is fully decoded once all its sums, each at least 64 bits wide, are
//! empty. Slots that fail these checks are compared again with a new salt and longer digests.
//!
//! # Background
//!
//! The difference between two sums over large sets is a sum over the few keys that differ. Such sums are
//! decoded by peeling off one isolated key at a time, as in invertible Bloom lookup tables. Here a key that
//! is present in two versions counts as one difference, not two.

mod bits;
mod initiator;
mod message;
mod responder;
mod sample;
mod sketch;

pub use crate::merkle::{Position, Replica};
pub use initiator::{Initiator, Step};
pub use responder::{Answer, Responder};

/// The error for an invalid message from the peer. The message changed no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer's message {0}")]
pub struct Malformed(&'static str);
