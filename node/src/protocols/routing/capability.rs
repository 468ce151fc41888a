//! What a node can execute as a primary, which depends on the features that it was built with.

use serde::{Deserialize, Serialize};

/// Each capability includes the earlier ones. Among the candidates for a slot, a higher capability comes first,
/// so that the callers of all nodes can share one primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Capability {
    /// The list operations of the embedding API.
    Lists,
    /// Redis commands, except scripts.
    Commands,
    Scripts,
}

impl Capability {
    /// The capability of this build.
    pub(super) const OWN: Self = match (cfg!(feature = "scripts"), cfg!(feature = "redis")) {
        (true, _) => Self::Scripts,
        (false, true) => Self::Commands,
        (false, false) => Self::Lists,
    };
}
