//! The log of recent denials, for `ACL LOG`.

use std::collections::VecDeque;

const ENTRIES_LIMIT: usize = 128;
/// The maximum number of characters kept of client-supplied text.
const TEXT_LIMIT: usize = 256;

/// A group of denials with the same reason, object and user.
#[derive(Debug, Clone)]
pub(crate) struct Denial {
    /// `auth`, `command`, `key` or `channel`.
    pub(crate) reason: &'static str,
    pub(crate) object: String,
    pub(crate) user: String,
    /// The client of the latest denial, in the format of `CLIENT LIST`.
    pub(crate) client: String,
    pub(crate) in_transaction: bool,
    pub(crate) at_ms: u64,
    pub(crate) count: u64,
}

/// Recent denials, newest first.
#[derive(Debug, Default)]
pub(crate) struct DenialLog(pub(crate) VecDeque<Denial>);

impl DenialLog {
    pub(crate) fn add(&mut self, mut denial: Denial) {
        for text in [&mut denial.object, &mut denial.user] {
            *text = text.chars().take(TEXT_LIMIT).collect();
        }
        let is_alike = |known: &Denial| {
            (known.reason, &known.object, &known.user) == (denial.reason, &denial.object, &denial.user)
        };
        if let Some(known) = self.0.iter().position(is_alike).and_then(|at| self.0.remove(at)) {
            denial.count += known.count;
        }
        self.0.truncate(ENTRIES_LIMIT - 1);
        self.0.push_front(denial);
    }
}
