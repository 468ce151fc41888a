//! `LPOS`.

use super::elements::{directed, list};
use crate::engine::End;
use crate::ports::redis::commands::arguments::{element_count, positive_count};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The options of `LPOS`.
struct Search {
    /// The end at which the search starts.
    end: End,
    skipped_matches: usize,
    /// The maximum number of matches. Without `COUNT`, the reply is a single index rather than an array.
    count: Option<usize>,
    compared_limit: usize,
}

impl Search {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let mut search = Self { end: End::Head, skipped_matches: 0, count: None, compared_limit: usize::MAX };
        for at in (3..args.len()).step_by(2) {
            let option = args.at(at);
            let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
            if option.eq_ignore_ascii_case(b"rank") {
                let (end, rank) = directed(element_count(value)?);
                search.end = end;
                search.skipped_matches =
                    rank.checked_sub(1).ok_or_else(|| CommandError::Other(ZERO_RANK.to_owned()))?;
            } else if option.eq_ignore_ascii_case(b"count") {
                search.count = Some(limit("COUNT", value)?);
            } else if option.eq_ignore_ascii_case(b"maxlen") {
                search.compared_limit = limit("MAXLEN", value)?;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(search)
    }
}

const ZERO_RANK: &str = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                         negative to start from the end of the list";

/// Parses the value of an option for which zero means no limit.
fn limit(option: &str, value: &[u8]) -> Result<usize, CommandError> {
    let limit =
        positive_count(value).map_err(|_| CommandError::Other(format!("{option} can't be negative")))?;
    Ok(if limit == 0 { usize::MAX } else { limit })
}

pub(crate) fn lpos(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Search { end, skipped_matches, count, compared_limit } = Search::parse(args)?;
    let found = session.engine.read(args.at(1), |view| {
        let Some(list) = list(view)? else { return Ok(Vec::new()) };
        let compared = end.elements(list).take(compared_limit).enumerate();
        let matches = compared.filter(|(_, element)| element.value == args.at(2));
        let ranks = matches.map(|(at, _)| if end == End::Head { at } else { list.len() - 1 - at });
        Ok::<_, CommandError>(ranks.skip(skipped_matches).take(count.unwrap_or(1)).collect())
    })?;
    match (count, found.first()) {
        (None, None) => reply.null(),
        (None, Some(rank)) => reply.count(*rank),
        (Some(_), _) => {
            reply.array(found.len());
            found.into_iter().for_each(|rank| reply.count(rank));
        }
    }
    Ok(())
}
