//! How many owners of a key take part in a read or a write.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How many owners of a key have to take part before a read or a write succeeds.
///
/// The owners are the nodes that store the key: three, unless
/// [`NodeBuilder::replicas`](crate::NodeBuilder::replicas) is set. Choose a consistency for a handle with
/// [`Cache::with`](crate::Cache::with), for one write with
/// [`SetRequest::consistency`](crate::cache::SetRequest::consistency), or for all keys that share a prefix
/// with a [`Namespace`](crate::Namespace).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// use rumour::Consistency;
///
/// // This write succeeds once more than half of the owners have it.
/// node.cache().set("order:7", "paid").consistency(Consistency::Quorum).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// This node alone, or one owner if this node does not store the key. Works while the node is partitioned
    /// from all others. A read may miss a recent write on another node, and a write is lost if this node
    /// crashes before replicating it.
    #[default]
    One,
    /// A majority of the owners. A read at this level sees every earlier write that succeeded at this level
    /// on any node.
    Quorum,
    /// All owners. Fails as soon as one of them is down.
    All,
}

impl Consistency {
    /// Returns how many of `owners` must take part.
    pub(crate) fn needed(self, owners: usize) -> usize {
        match self {
            Self::One => 1,
            Self::Quorum => owners / 2 + 1,
            Self::All => owners,
        }
    }
}

impl std::fmt::Display for Consistency {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::One => "one",
            Self::Quorum => "quorum",
            Self::All => "all",
        })
    }
}

/// The error for a string that is not `one`, `quorum` or `all`, ignoring case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the consistency level must be `one`, `quorum` or `all`")]
pub struct UnknownConsistency;

impl std::str::FromStr for Consistency {
    type Err = UnknownConsistency;

    fn from_str(name: &str) -> Result<Self, UnknownConsistency> {
        let levels = [Self::One, Self::Quorum, Self::All];
        levels
            .into_iter()
            .find(|level| name.eq_ignore_ascii_case(&level.to_string()))
            .ok_or(UnknownConsistency)
    }
}

/// The number of owners that took part in a read or a write, and the number required.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of owners that responded and count towards the quorum. A newly started owner counts only
    /// once it has caught up.
    pub answered: usize,
    /// The number of responses required.
    pub needed: usize,
    /// The total number of owners; zero if the node does not know of a cluster yet.
    pub owners: usize,
}

/// The slots in which an operation has missed its level, each with its tally.
pub(crate) type Shortfalls = BTreeMap<u16, Tally>;

impl Tally {
    /// Returns the tally that is furthest from being reached, for an operation that must reach all of them.
    pub(crate) fn least(tallies: impl IntoIterator<Item = Self>) -> Self {
        let missing = |tally: &Self| (!tally.is_reached(), tally.needed.saturating_sub(tally.answered));
        tallies.into_iter().max_by_key(missing).unwrap_or_default()
    }

    /// Returns whether enough owners answered.
    #[must_use]
    pub fn is_reached(&self) -> bool {
        self.owners > 0 && self.answered >= self.needed
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { answered, needed, owners } = *self;
        match owners {
            0 => f.write_str("this node has not joined a cluster yet, so check its seeds"),
            1 if answered == 0 => f.write_str("the only owner did not answer"),
            1 => f.write_str("the only owner answered"),
            _ => write!(f, "{answered} of {owners} owners answered and {needed} are needed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tally_counts_owners_only_if_there_are_several() {
        let shown = |answered, needed, owners| Tally { answered, needed, owners }.to_string();
        assert_eq!(shown(0, 0, 0), "this node has not joined a cluster yet, so check its seeds");
        assert_eq!(shown(0, 1, 1), "the only owner did not answer");
        assert_eq!(shown(1, 2, 3), "1 of 3 owners answered and 2 are needed");
    }
}
