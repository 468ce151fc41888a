//! What routed commands do while the network is partitioned.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Which sides of a network partition execute [routed](crate::Route) commands.
///
/// Set it with [`NodeBuilder::partition`](crate::NodeBuilder::partition).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Partition {
    /// Each side has its own primary, so both can grant a lock or pop the same element.
    #[default]
    Continue,
    /// Only a majority of the members has a primary, and it answers a write once a majority has stored it.
    Majority,
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Continue => "continue",
            Self::Majority => "majority",
        })
    }
}

/// The error for a string that is not `continue` or `majority`, ignoring case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the partition mode must be `continue` or `majority`")]
pub struct UnknownPartition;

impl FromStr for Partition {
    type Err = UnknownPartition;

    fn from_str(name: &str) -> Result<Self, UnknownPartition> {
        let modes = [Self::Continue, Self::Majority];
        modes.into_iter().find(|mode| name.eq_ignore_ascii_case(&mode.to_string())).ok_or(UnknownPartition)
    }
}
