//! The cursor and the options of all scan commands, and the reply to `HSCAN`, `SSCAN` and `ZSCAN`.

use std::fmt::NumBuffer;

use rumour_crdt::{Fields, Member, Payload};

use crate::base::glob;
use crate::engine::View;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::{SCAN_COUNT_LIMIT, Session};

/// The number of keys that one `SCAN` examines without a `COUNT`.
const SCAN_COUNT_DEFAULT: usize = 10;
/// The minimum number of elements that one call examines, so that a small collection takes one call, as in
/// Redis.
const SCAN_ELEMENTS_MIN: usize = 128;

/// Parses a scan cursor. Zero marks both the start and the end of a scan.
pub(crate) fn cursor(argument: &[u8]) -> Result<u64, CommandError> {
    let cursor = std::str::from_utf8(argument).ok().and_then(|text| text.parse().ok());
    cursor.ok_or(CommandError::Cursor)
}

/// What a scan command lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scanned {
    Keys,
    Hash,
    Set,
    SortedSet,
}

/// The options of the scan commands.
#[derive(Debug)]
pub(crate) struct ScanOptions<'a> {
    pub(crate) pattern: Option<&'a [u8]>,
    pub(crate) count: usize,
    /// The `TYPE` option.
    pub(crate) kind: Option<&'a [u8]>,
    no_values: bool,
    no_scores: bool,
}

/// Handles `HSCAN`, `SSCAN` or `ZSCAN`. `write_value` writes the string that follows the name of an element.
pub(crate) fn scan_elements<P: Payload + 'static>(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    scanned: Scanned,
    fields_of: impl Fn(Option<View<'_>>) -> Result<Option<&Fields<P>>, CommandError>,
    write_value: impl Fn(Member<'_, P>, &mut Reply<'_>),
) -> CommandResult {
    let cursor = cursor(args.at(2))?;
    session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let Some(fields) = fields_of(view)? else {
            start_page(reply, 0, 0);
            return Ok(());
        };
        let options = ScanOptions::parse(args, 3)?.only(scanned)?;
        let (next, mut found) = fields.scan(cursor, options.count.max(SCAN_ELEMENTS_MIN), now_ms);
        found.retain(|member| glob::fits(options.pattern, &member.name()));
        let with_values = scanned != Scanned::Set && !options.no_values && !options.no_scores;
        start_page(reply, next, if with_values { found.len() * 2 } else { found.len() });
        for member in found {
            reply.bulk(member.name());
            if with_values {
                write_value(member, reply);
            }
        }
        Ok(())
    })
}

/// Starts the reply with the next cursor. `len` strings must follow.
fn start_page(reply: &mut Reply<'_>, next: u64, len: usize) {
    reply.array(2);
    reply.bulk(next.format_into(&mut NumBuffer::new()));
    reply.array(len);
}

impl<'a> ScanOptions<'a> {
    /// Parses the options, starting at argument `at`.
    pub(crate) fn parse(args: Args<'a>, mut at: usize) -> Result<Self, CommandError> {
        let mut options =
            Self { pattern: None, count: SCAN_COUNT_DEFAULT, kind: None, no_values: false, no_scores: false };
        while let Some(option) = args.get(at) {
            let [no_values, no_scores] =
                [b"novalues", b"noscores"].map(|word| option.eq_ignore_ascii_case(word));
            if no_values || no_scores {
                options.no_values |= no_values;
                options.no_scores |= no_scores;
                at += 1;
                continue;
            }
            let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
            at += 2;
            if option.eq_ignore_ascii_case(b"match") {
                options.pattern = glob::selective(value);
            } else if option.eq_ignore_ascii_case(b"count") {
                let wanted = usize::try_from(integer(value)?).unwrap_or(0);
                if wanted == 0 {
                    return Err(CommandError::Syntax);
                }
                options.count = wanted.min(SCAN_COUNT_LIMIT);
            } else if option.eq_ignore_ascii_case(b"type") {
                options.kind = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    /// Rejects the options that belong to another command.
    pub(crate) fn only(self, scanned: Scanned) -> Result<Self, CommandError> {
        let misplaced =
            |option, command| CommandError::Other(format!("{option} option can only be used in {command}"));
        match () {
            () if self.kind.is_some() && scanned != Scanned::Keys => Err(CommandError::Syntax),
            () if self.no_values && scanned != Scanned::Hash => Err(misplaced("NOVALUES", "HSCAN")),
            () if self.no_scores && scanned != Scanned::SortedSet => Err(misplaced("NOSCORES", "ZSCAN")),
            () => Ok(self),
        }
    }
}
