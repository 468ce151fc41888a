//! `ZRANGE`, `ZCOUNT` and their variants.

use rumour_crdt::Name;

use crate::engine::Engine;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::short_requests::replaces_few;
use crate::ports::redis::commands::sorted_sets::bounds::{Bounds, By};
use crate::ports::redis::commands::sorted_sets::members::{Scored, replace, sorted, write_members};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The range settings implied by the command name. Options determine the rest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Form {
    by: Option<By>,
    reverse: Option<bool>,
    /// Whether the members are stored rather than returned, in which case `WITHSCORES` is not allowed.
    store: bool,
}

impl Form {
    pub(crate) const RANGE: Self = Self { by: None, reverse: None, store: false };
    pub(crate) const STORE: Self = Self { store: true, ..Self::RANGE };
    pub(crate) const REVERSE: Self = Self::fixed(By::Rank, true);
    pub(crate) const BY_SCORE: Self = Self::fixed(By::Score, false);
    pub(crate) const REVERSE_BY_SCORE: Self = Self::fixed(By::Score, true);
    pub(crate) const BY_NAME: Self = Self::fixed(By::Name, false);
    pub(crate) const REVERSE_BY_NAME: Self = Self::fixed(By::Name, true);

    const fn fixed(by: By, reverse: bool) -> Self {
        Self { by: Some(by), reverse: Some(reverse), store: false }
    }

    /// Returns whether a request of this form visits few members.
    pub(crate) fn visits_few(self, engine: &Engine, args: Args<'_>) -> bool {
        let source_at = if self.store { 2 } else { 1 };
        let Ok(request) = Request::parse(self, args, source_at + 1) else { return true };
        request.bounds.visits_few(engine, args.at(source_at), request.limit)
            && (!self.store || replaces_few(engine, args))
    }
}

/// A parsed range request.
#[derive(Debug, Clone, Copy)]
struct Request<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    scores: bool,
    skip: usize,
    limit: usize,
}

impl<'a> Request<'a> {
    /// Parses the two bounds at position `at` and the options after them.
    fn parse(form: Form, args: Args<'a>, at: usize) -> Result<Self, CommandError> {
        let Form { mut by, mut reverse, store } = form;
        let mut scores = false;
        let mut skip = 0;
        let mut limit = -1;
        let mut option_at = at + 2;
        while let Some(option) = args.get(option_at) {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            if !store && is("withscores") {
                scores = true;
            } else if is("limit")
                && let (Some(offset), Some(count)) = (args.get(option_at + 1), args.get(option_at + 2))
            {
                skip = integer(offset)?;
                limit = integer(count)?;
                option_at += 2;
            } else if reverse.is_none() && is("rev") {
                reverse = Some(true);
            } else if by.is_none() && is("bylex") {
                by = Some(By::Name);
            } else if by.is_none() && is("byscore") {
                by = Some(By::Score);
            } else {
                return Err(CommandError::Syntax);
            }
            option_at += 1;
        }
        let by = by.unwrap_or(By::Rank);
        let reverse = reverse.unwrap_or(false);
        if limit != -1 && by == By::Rank {
            return Err(CommandError::LimitByRank);
        }
        if scores && by == By::Name {
            return Err(CommandError::ScoresByName);
        }
        // In descending order, the client gives the upper bound first.
        let (min, max) = if reverse && by != By::Rank { (at + 1, at) } else { (at, at + 1) };
        Ok(Self {
            bounds: Bounds::parse(by, args.at(min), args.at(max))?,
            reverse,
            scores,
            // A range by rank has no limit, and its offset is ignored. Otherwise a negative offset skips
            // everything.
            skip: if by == By::Rank { 0 } else { usize::try_from(skip).unwrap_or(usize::MAX) },
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
        })
    }
}

pub(crate) fn answer(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, form: Form) -> CommandResult {
    let Request { bounds, reverse, scores, skip, limit } = Request::parse(form, args, 2)?;
    session.engine.read(args.at(1), |view| {
        let members: Vec<(Name<'_>, f64)> =
            sorted(view)?.map_or_else(Vec::new, |fields| bounds.select(fields, reverse, skip, limit));
        write_members(reply, &members, scores);
        Ok(())
    })
}

pub(crate) fn zrangestore(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Request { bounds, reverse, skip, limit, .. } = Request::parse(Form::STORE, args, 3)?;
    let members: Vec<Scored> = read_collection(session, args.at(2), sorted, |fields, _| {
        bounds.select(fields, reverse, skip, limit)
    })?;
    session.store_result(args.at(1), members.len(), |key| replace(key, &members))?;
    reply.count(members.len());
    Ok(())
}

pub(crate) fn count(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, by: By) -> CommandResult {
    let bounds = Bounds::parse(by, args.at(2), args.at(3))?;
    reply.count(read_collection(session, args.at(1), sorted, |fields, _| bounds.count(fields))?);
    Ok(())
}
