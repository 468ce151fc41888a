//! How many owners of a key take part in a read or a write.

use serde::{Deserialize, Serialize};

/// How many owners of a key have to take part before a read or a write succeeds.
///
/// The owners are the nodes that keep the key: three unless [`NodeBuilder::replicas`](crate::NodeBuilder::replicas) says otherwise. Choose
/// a consistency for a handle with [`Cache::with`](crate::Cache::with), for one write with
/// [`SetRequest::consistency`](crate::cache::SetRequest::consistency), or for all keys that share a prefix with a [`Namespace`](crate::Namespace).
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
    /// This node alone, or one owner where this node does not keep the key. Works while the node is cut off from all others. A read may miss what
    /// another node has written a moment ago, and a write is lost if this node dies before it has sent it.
    #[default]
    One,
    /// More than half of the owners. A read at this level sees every earlier write that succeeded at this level, on whichever node.
    Quorum,
    /// All owners. Fails as soon as one of them is down.
    All,
}

impl Consistency {
    /// Of so many owners, how many are needed.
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

/// The text is none of `one`, `quorum` and `all`. Capitals make no difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a consistency is `one`, `quorum` or `all`")]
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

/// How many owners took part in a read or a write that needed more.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Owners that answered and count. One that has just started counts once it has caught up with the others.
    pub answered: usize,
    /// How many are needed.
    pub needed: usize,
    /// How many owners there are; zero if the node knows of no cluster yet.
    pub owners: usize,
}

impl Tally {
    /// Of several that all have to be reached the one that is furthest from it.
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
        write!(f, "{} of {} owners answered and {} are needed", self.answered, self.owners, self.needed)
    }
}
