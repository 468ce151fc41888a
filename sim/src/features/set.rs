//! A set of features, and its text form.

use std::fmt;
use std::str::FromStr;

use super::{Feature, REFUSED};

/// The text form of the empty set.
const NONE: &str = "none";

/// A set of features. Its text form is their names with commas between them, or `none`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Features(u32);

/// The error for a list of features that no run can have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidFeatures {
    /// No feature has this name.
    #[error("`{0}` is no feature; write `{NONE}`, or some of {all}", all = Features::from_iter(Feature::all()))]
    Unknown(String),
    /// A node's settings refuse these two features together.
    #[error("nodes refuse `{}` with `{}`; leave one out", .0.name(), .1.name())]
    Refused(Feature, Feature),
    /// The list has the disk tier, but no policy that evicts.
    #[error("`disk` stores evicted keys; add `lru`, `lfu` or `volatile-ttl`")]
    DiskWithoutPolicy,
}

impl Features {
    /// Returns whether the set has this feature.
    pub fn has(self, feature: Feature) -> bool {
        self.0 & bit(feature) != 0
    }

    /// Lists the features in the set.
    pub fn iter(self) -> impl Iterator<Item = Feature> {
        Feature::all().filter(move |feature| self.has(*feature))
    }

    /// Parses a list without checking that a run can have it, as for the features that a run has exercised.
    ///
    /// # Errors
    /// [`InvalidFeatures::Unknown`].
    pub fn from_names(list: &str) -> Result<Self, InvalidFeatures> {
        if list == NONE {
            return Ok(Self::default());
        }
        let find = |name: &str| {
            let found = Feature::all().find(|feature| feature.name() == name);
            found.ok_or_else(|| InvalidFeatures::Unknown(name.to_owned()))
        };
        list.split(',').map(find).collect()
    }

    pub(crate) fn insert(&mut self, feature: Feature) {
        self.0 |= bit(feature);
    }

    pub(crate) fn remove(&mut self, feature: Feature) {
        self.0 &= !bit(feature);
    }
}

fn bit(feature: Feature) -> u32 {
    1 << feature as u32
}

impl FromIterator<Feature> for Features {
    fn from_iter<I: IntoIterator<Item = Feature>>(features: I) -> Self {
        Self(features.into_iter().fold(0, |bits, feature| bits | bit(feature)))
    }
}

impl FromStr for Features {
    type Err = InvalidFeatures;

    fn from_str(list: &str) -> Result<Self, InvalidFeatures> {
        let features = Self::from_names(list)?;
        let refused = REFUSED.into_iter().find(|(one, other)| features.has(*one) && features.has(*other));
        if let Some((one, other)) = refused {
            return Err(InvalidFeatures::Refused(one, other));
        }
        if features.has(Feature::Disk) && !features.has_policy() {
            return Err(InvalidFeatures::DiskWithoutPolicy);
        }
        Ok(features)
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return f.write_str(NONE);
        }
        f.write_str(&Vec::from_iter(self.iter().map(Feature::name)).join(","))
    }
}
