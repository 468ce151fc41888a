//! The replication factor and its text form.

use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

/// The number of owners per slot. The text form is `all` or a positive number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replicas {
    /// Every member owns every slot.
    All,
    /// A fixed number of owners, or all members if there are fewer.
    Count(NonZeroU16),
}

/// The error returned when parsing an invalid number of replicas.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid number of replicas: use a number from 1 to 65535, or all")]
pub struct UnknownReplicas(String);

impl Default for Replicas {
    /// Returns three replicas. Two are a quorum, so one may be lost.
    fn default() -> Self {
        const { Self::Count(NonZeroU16::new(3).unwrap()) }
    }
}

impl Replicas {
    /// Returns the number of owners per slot in a cluster of `members` members.
    #[must_use]
    pub fn among(self, members: usize) -> usize {
        match self {
            Self::All => members,
            Self::Count(count) => usize::from(count.get()).min(members),
        }
    }

    /// Returns this number, or else the lowest one with which each of `members` members owns every slot.
    pub(crate) fn at_least(self, members: usize) -> Self {
        let count = u16::try_from(members).ok().and_then(NonZeroU16::new);
        count.filter(|_| self.among(members) < members).map_or(self, Self::Count)
    }
}

impl std::fmt::Display for Replicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::All => f.pad("all"),
            Self::Count(count) => count.fmt(f),
        }
    }
}

impl std::str::FromStr for Replicas {
    type Err = UnknownReplicas;

    fn from_str(text: &str) -> Result<Self, UnknownReplicas> {
        match text.to_ascii_lowercase().as_str() {
            "all" => Ok(Self::All),
            count => count.parse().map(Self::Count).map_err(|_| UnknownReplicas(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips_and_invalid_text_is_rejected() {
        for replicas in [Replicas::All, Replicas::Count(NonZeroU16::MIN), Replicas::Count(NonZeroU16::MAX)] {
            assert_eq!(replicas.to_string().parse(), Ok(replicas));
        }
        for wrong in ["", "0", "-1", "65536", "three", "all 3"] {
            let error = wrong.parse::<Replicas>().expect_err("it says nothing");
            assert!(error.to_string().contains(&format!("{wrong:?}")), "{error}");
        }
    }
}
