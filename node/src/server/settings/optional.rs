//! Passes optional settings to builders.

pub(super) trait SetIfSome: Sized {
    /// Calls the builder method `set` with the value, or keeps the builder's default if there is none.
    fn set_if_some<T>(self, value: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }
}

impl<Builder> SetIfSome for Builder {}
