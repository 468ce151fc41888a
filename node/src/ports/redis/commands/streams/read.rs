//! `XREAD`. The handler makes one attempt, and never waits.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use rumour_crdt::{ElementRange, Stream, StreamId};

use super::entries::{count_or_all, stream_of, write_entries};
use super::error::{GroupError, StreamError};
use super::id;
use crate::base::database::name_of;
use crate::engine::StreamMetadata;
use crate::ports::redis::commands::arguments::{integer, timeout_ms};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, OwnedArgs, Protocol, Reply};
use crate::ports::redis::session::Session;

/// The options that precede `STREAMS`, here and in `XREADGROUP`.
pub(super) struct Options<'a> {
    pub(super) count: usize,
    /// The argument of `BLOCK`, which may set no limit.
    pub(super) block: Option<Option<Duration>>,
    pub(super) reader: Option<Reader<'a>>,
    /// The positions of the keys.
    pub(super) keys: Range<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) group: &'a [u8],
    pub(super) consumer: &'a [u8],
    pub(super) acknowledges: bool,
}

impl<'a> Options<'a> {
    pub(super) fn parse(args: Args<'a>, is_for_group: bool) -> Result<Self, CommandError> {
        let mut count = usize::MAX;
        let mut block = None;
        let mut names = None;
        let mut acknowledges = true;
        let mut at = 1;
        while at < args.len() {
            let is = |name: &[u8]| args.at(at).eq_ignore_ascii_case(name);
            let following = args.len() - at - 1;
            match args.get(at + 1) {
                Some(value) if is(b"block") => block = Some(timeout_ms(value)?),
                Some(value) if is(b"count") => count = count_or_all(integer(value)?),
                Some(_) if is(b"streams") && following.is_multiple_of(2) => {
                    let reader = names.map(|(group, consumer)| Reader { group, consumer, acknowledges });
                    return Ok(Self { count, block, reader, keys: at + 1..at + 1 + following / 2 });
                }
                Some(_) if is(b"streams") && is_for_group => return Err(GroupError::Unbalanced.into()),
                Some(_) if is(b"streams") => return Err(StreamError::Unbalanced.into()),
                Some(group) if is(b"group") && following >= 2 && is_for_group => {
                    names = Some((group, args.at(at + 2)));
                }
                _ if is(b"group") && following >= 2 => return Err(StreamError::GroupOption("GROUP").into()),
                _ if is(b"noack") && is_for_group => acknowledges = false,
                _ if is(b"noack") => return Err(StreamError::GroupOption("NOACK").into()),
                _ => break,
            }
            at = next_option(args, at);
        }
        Err(CommandError::Syntax)
    }

    /// Iterates over the keys, each with its ID.
    pub(super) fn streams(&self, args: Args<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let count = self.keys.len();
        self.keys.clone().map(move |at| (args.at(at), args.at(at + count)))
    }
}

/// Returns the position that follows the option at `at` and its values.
fn next_option(args: Args<'_>, at: usize) -> usize {
    let is = |name: &[u8]| args.at(at).eq_ignore_ascii_case(name);
    at + if is(b"noack") { 1 } else { 2 + usize::from(is(b"group")) }
}

/// The place in a stream at which a request starts to read.
#[derive(Clone, Copy, Debug)]
enum Start {
    After(StreamId),
    /// `+`: the last entry.
    Last,
    /// `$`: after all entries that exist now.
    End,
}

impl Start {
    fn parse(argument: &[u8]) -> Result<Self, StreamError> {
        match argument {
            b"$" => Ok(Self::End),
            b"+" => Ok(Self::Last),
            b">" => Err(StreamError::GroupId),
            _ => id::parse(argument).map(Self::After),
        }
    }

    /// Returns the entries from this place on, or `None` if there are none.
    fn entries(self, stream: Option<Stream<'_>>) -> Option<ElementRange<'_>> {
        let stream = stream?;
        let first = match self {
            Self::After(seen) => id::next(seen)?,
            Self::Last => StreamId::of(stream.iter().next_back()?),
            Self::End => return None,
        };
        Some(stream.range(first..=StreamId::MAX)).filter(|entries| entries.clone().next().is_some())
    }
}

/// Returns the positions of the keys: the first half of the arguments after `STREAMS`.
pub(crate) fn key_positions(args: Args<'_>) -> Range<usize> {
    // A group or a consumer may be named like the keyword.
    let options = std::iter::successors(Some(1), |at| (*at < args.len()).then(|| next_option(args, *at)));
    let keyword =
        options.take_while(|at| *at < args.len()).find(|at| args.at(*at).eq_ignore_ascii_case(b"streams"));
    keyword.map_or(0..0, |at| at + 1..at + 1 + (args.len() - at - 1) / 2)
}

/// Iterates over the keys, each with the position of its ID.
pub(super) fn streams(args: Args<'_>) -> impl Iterator<Item = (&[u8], usize)> {
    let keys = key_positions(args);
    keys.clone().map(move |at| (args.at(at), at + keys.len()))
}

/// Returns `None` if the request has no valid `BLOCK` option, and `Some(None)` if it may wait without a limit.
pub(crate) fn block_timeout(args: Args<'_>) -> Option<Option<Duration>> {
    Options::parse(args, false).ok()?.block
}

/// Returns the request with each `$` replaced by the last ID that the stream now has at this node, so that a later
/// attempt returns the entries that were added meanwhile.
pub(crate) fn resolve_last_ids(session: &Session, args: Args<'_>) -> OwnedArgs {
    let mut words: Vec<Cow<'_, [u8]>> = args.from(0).map(Cow::from).collect();
    for (key, at) in streams(args).filter(|(_, at)| args.at(*at) == b"$") {
        let metadata = session.engine.inspect(key, |view| view?.stream().map(StreamMetadata::of));
        words[at] = id::format(metadata.unwrap_or_default().last_id).into_vec().into();
    }
    OwnedArgs::of(&words)
}

pub(crate) fn xread(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = Options::parse(args, false)?.count;
    loop {
        let ready = ready_streams(session, args)?;
        if ready.is_empty() {
            reply.null_array();
            return Ok(());
        }
        if write_streams(session, &ready, count, reply) || reply.overflowed() {
            return Ok(());
        }
        // Another connection has removed the entries of a stream that the reply has already announced.
        reply.restart();
    }
}

/// Checks the keys and the IDs, and returns those that have entries to read.
fn ready_streams<'a>(session: &Session, args: Args<'a>) -> Result<Vec<(&'a [u8], Start)>, CommandError> {
    let mut ready = Vec::new();
    for (key, at) in streams(args) {
        session.engine.read(key, |view| {
            let stream = stream_of(view)?;
            let start = Start::parse(args.at(at))?;
            ready.extend(start.entries(stream).map(|_| (key, start)));
            Ok::<_, CommandError>(())
        })?;
    }
    Ok(ready)
}

/// Writes the entries of each stream. Returns `false`, and leaves the reply incomplete, if a stream has none.
fn write_streams(session: &Session, ready: &[(&[u8], Start)], count: usize, reply: &mut Reply<'_>) -> bool {
    let is_map = reply.protocol() == Protocol::Resp3;
    if is_map {
        reply.map(ready.len());
    } else {
        reply.array(ready.len());
    }
    ready.iter().all(|(key, start)| {
        if !is_map {
            reply.array(2);
        }
        reply.bulk(name_of(key));
        session.engine.inspect(key, |view| {
            let entries = start.entries(view.and_then(|view| view.stream()));
            entries.map(|entries| write_entries(entries, count, reply)).is_some() && !reply.overflowed()
        })
    })
}
