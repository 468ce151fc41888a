//! Which Redis commands are executed by the primary of their keys.

use std::fmt;
use std::str::FromStr;

/// Which Redis commands a node sends to the primary of their keys, instead of executing them itself.
///
/// While all nodes are connected, routed commands behave as on one Redis. In a partition, each side has its own
/// primary. Set it with [`NodeBuilder::route`](crate::NodeBuilder::route) or
/// [`NamespaceSettings::route`](crate::NamespaceSettings::route).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Route {
    /// Only the commands that cannot merge are routed, such as conditional writes, pops, scripts and writes to lists.
    #[default]
    Local,
    /// Every write is routed.
    Decisions,
    /// Every command with keys is routed, including reads.
    All,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::Decisions => "decisions",
            Self::All => "all",
        })
    }
}

/// The error for a string that is not `local`, `decisions` or `all`, ignoring case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the route must be `local`, `decisions` or `all`")]
pub struct UnknownRoute;

impl FromStr for Route {
    type Err = UnknownRoute;

    fn from_str(name: &str) -> Result<Self, UnknownRoute> {
        let routes = [Self::Local, Self::Decisions, Self::All];
        routes.into_iter().find(|route| name.eq_ignore_ascii_case(&route.to_string())).ok_or(UnknownRoute)
    }
}
