//! The trimming options of `XADD` and `XTRIM`, and the entries that they remove.

use rumour_crdt::{Stream, StreamId};

use super::error::StreamError;
use super::id;
use crate::engine::StreamWriter;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError};

/// Approximate trimming removes only whole batches, which end at this many entries or at [`BATCH_BYTES`]. These
/// are the default sizes of the nodes that Redis removes, so both keep about as many entries.
pub(super) const BATCH_ENTRIES: usize = 100;
const BATCH_BYTES: usize = 4096;
/// The maximum number of entries that approximate trimming removes without `LIMIT`.
const DEFAULT_LIMIT: usize = 100 * BATCH_ENTRIES;

#[derive(Clone, Copy, Debug)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

/// The trimming options of a request. The default removes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// The argument of `LIMIT`. Zero means no limit.
    limit: Option<usize>,
}

impl Trim {
    /// Parses the option at position `at`, and returns the position after it. Returns `None` if there is no
    /// trimming option at that position.
    pub(super) fn parse_option(&mut self, args: Args<'_>, at: usize) -> Result<Option<usize>, CommandError> {
        let Some(value) = args.get(at + 1) else { return Ok(None) };
        let is = |name: &[u8]| args.at(at).eq_ignore_ascii_case(name);
        if is(b"limit") {
            self.limit = Some(not_negative(value, "LIMIT")?);
            return Ok(Some(at + 2));
        }
        if !is(b"maxlen") && !is(b"minid") {
            return Ok(None);
        }
        if self.threshold.is_some() {
            return Err(StreamError::TwoThresholds.into());
        }
        let has_operator = matches!(value, b"~" | b"=") && at + 2 < args.len();
        let value_at = at + 1 + usize::from(has_operator);
        self.is_approximate = has_operator && value == b"~";
        self.threshold = Some(if is(b"maxlen") {
            Threshold::MaxLen(not_negative(args.at(value_at), "MAXLEN")?)
        } else {
            Threshold::MinId(id::parse(args.at(value_at))?)
        });
        Ok(Some(value_at + 1))
    }

    /// Checks that the parsed options fit together.
    pub(super) fn check(self, needs_threshold: bool) -> Result<(), StreamError> {
        match (self.threshold, self.limit) {
            (None, Some(1..)) => Err(StreamError::LimitWithoutThreshold),
            (None, _) if needs_threshold => Err(StreamError::NoThreshold),
            (_, Some(_)) if !self.is_approximate => Err(StreamError::LimitWithExactThreshold),
            _ => Ok(()),
        }
    }

    pub(super) fn may_remove(self) -> bool {
        self.threshold.is_some()
    }

    /// Removes the oldest entries, and returns their number.
    pub(super) fn apply(self, stream: &mut StreamWriter<'_, '_>) -> Result<usize, CommandError> {
        if !self.may_remove() {
            return Ok(0);
        }
        Ok(stream
            .remove(|stream| stream.iter().take(self.removals(stream, self.excess(stream, 0))).collect())?)
    }

    /// Returns the number of entries to remove once an entry is added, or `None` if that may concern the new entry.
    pub(super) fn removals_with(self, stream: Stream<'_>, added: StreamId) -> Option<usize> {
        let excess = self.excess(stream, 1);
        let keeps_added = match self.threshold {
            None => return Some(0),
            Some(Threshold::MaxLen(len)) => len > 0,
            Some(Threshold::MinId(kept)) => kept <= added,
        };
        // The new entry decides where the last batch ends.
        (keeps_added && (excess < stream.len() || !self.is_approximate))
            .then(|| self.removals(stream, excess))
    }

    /// Returns the number of entries beyond the threshold, after `adding` new ones that are not.
    fn excess(self, stream: Stream<'_>, adding: usize) -> usize {
        match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(len)) => (stream.len() + adding).saturating_sub(len),
            Some(Threshold::MinId(kept)) => {
                id::previous(kept).map_or(0, |last| stream.range(StreamId::MIN..=last).count())
            }
        }
    }

    fn removals(self, stream: Stream<'_>, excess: usize) -> usize {
        match self.limit.unwrap_or(DEFAULT_LIMIT) {
            _ if !self.is_approximate => excess,
            0 => in_whole_batches(stream, excess),
            limit => in_whole_batches(stream, excess.min(limit)),
        }
    }
}

/// Returns how many of the oldest `entries` form whole batches. The end of the stream also ends a batch.
fn in_whole_batches(stream: Stream<'_>, entries: usize) -> usize {
    if entries == stream.len() {
        return entries;
    }
    let mut whole = 0;
    let mut bytes = 0;
    for (count, entry) in (1..=entries).zip(stream.iter()) {
        bytes += entry.value.len();
        if count - whole == BATCH_ENTRIES || bytes >= BATCH_BYTES {
            whole = count;
            bytes = 0;
        }
    }
    whole
}

fn not_negative(argument: &[u8], option: &'static str) -> Result<usize, CommandError> {
    Ok(usize::try_from(integer(argument)?).map_err(|_| StreamError::Negative(option))?)
}
