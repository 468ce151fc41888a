//! Merkle digests.

mod cell;
mod scan;
mod tree;

pub(crate) use cell::mix;
pub use cell::{Cell, DigestKey};
pub(crate) use scan::{Located, Scan, Summary};
pub(crate) use tree::{Digests, Parts, choose, locate, part, surplus};

use crate::reconcile::{Position, Replica};
