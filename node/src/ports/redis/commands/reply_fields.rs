//! Writes the fields of the maps that describe nodes, users, commands and streams.

use crate::ports::redis::protocol::Reply;

impl Reply<'_> {
    /// Writes the name of a field. Its value must follow.
    pub(super) fn field(&mut self, name: &str) -> &mut Self {
        self.bulk(name);
        self
    }

    /// Writes fields whose values are bulk strings.
    pub(super) fn text_fields<'n>(&mut self, fields: impl IntoIterator<Item = (&'n str, impl AsRef<[u8]>)>) {
        for (name, value) in fields {
            self.field(name).bulk(value);
        }
    }

    /// Writes an integer, saturating at `i64::MAX`.
    pub(super) fn unsigned(&mut self, value: u64) {
        self.integer(i64::try_from(value).unwrap_or(i64::MAX));
    }
}
