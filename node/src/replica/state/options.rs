//! Options for setting a value, and the types that describe a key's expiry and version.

/// The effect that setting a value has on the key's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SetExpiry {
    /// The value does not expire.
    #[default]
    Clear,
    /// The current expiry is kept.
    Keep,
    /// The value expires at this time, in milliseconds since the Unix epoch.
    At(u64),
}

/// The condition under which a value is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Condition {
    /// Always.
    #[default]
    Always,
    /// Only if this node sees no value.
    IfAbsent,
    /// Only if this node sees a value.
    IfPresent,
}

impl Condition {
    /// Returns whether the condition holds. `is_there` says whether this node sees a value.
    pub(crate) fn holds(self, is_there: bool) -> bool {
        match self {
            Self::Always => true,
            Self::IfAbsent => !is_there,
            Self::IfPresent => is_there,
        }
    }
}

/// Options for setting a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SetOptions {
    /// The effect on the key's expiry.
    pub expiry: SetExpiry,
    /// The condition under which the value is set.
    pub condition: Condition,
}

/// The version of a key. Compare it with a [later](Self::has_passed_to) version to find out whether the key
/// changed or expired in between.
#[derive(Debug, Clone, Copy, Eq, serde::Serialize, serde::Deserialize)]
pub struct Version {
    /// The version of the stored state, even if that state has no visible value. See also [`Self::without_value`].
    pub(crate) state: Option<u64>,
    pub(crate) visible: bool,
}

impl Version {
    /// Returns the version of a key without a value. A delete renews its tombstone, which is a change only if the key
    /// had a value in between. The lower half of the version therefore counts the `ended_values` in the key's shard.
    pub(crate) fn without_value(state: Option<u64>, ended_values: u32) -> Self {
        let upper_half = state.unwrap_or(0) & !u64::from(u32::MAX);
        Self { state: Some(upper_half | u64::from(ended_values)), visible: false }
    }

    /// Returns the upper half of the stored state's version, or zero without a state.
    fn record(self) -> u32 {
        (self.state.unwrap_or(0) >> u32::BITS) as u32
    }

    fn ended_values(self) -> u32 {
        self.state.unwrap_or(0) as u32
    }

    /// Returns whether the key changed or expired between this version and `later`. The removal of an already
    /// deleted or expired entry is not a change, and neither is another delete of it.
    #[must_use]
    pub fn has_passed_to(self, later: Self) -> bool {
        let may_have_had_value = later.record() != 0 && later.ended_values() != self.ended_values();
        self != later && (self.visible || later.visible || may_have_had_value)
    }
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        let is_same_state =
            if self.visible { self.state == other.state } else { self.record() == other.record() };
        self.visible == other.visible && is_same_state
    }
}

/// When a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such key.
    Missing,
    /// The key does not expire.
    Persistent,
    /// The key expires at this time, in milliseconds since the Unix epoch.
    At(u64),
}
