//! `ZSCAN`.

use crate::redis::commands::collection_scan::{ScanOptions, Scanned, cursor, walk};
use crate::redis::commands::sorted_sets::members::{Scored, sorted};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply, format_f64};
use crate::redis::session::Session;

pub(crate) fn zscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = cursor(args.at(2))?;
    let mut with_scores = true;
    let (next, found) = session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let Some(fields) = sorted(view)? else { return Ok((0, Vec::new())) };
        let options = ScanOptions::parse(args, 3)?.only(Scanned::SortedSet)?;
        with_scores = !options.wants_only_names();
        let (next, found) = walk(fields, cursor, &options, now_ms);
        let found = found.into_iter().map(|member| (member.name().into(), member.score())).collect();
        Ok::<_, CommandError>((next, found))
    })?;
    let found: Vec<Scored> = found;
    reply.array(2);
    reply.bulk(next.to_string());
    reply.array(if with_scores { found.len() * 2 } else { found.len() });
    for (name, score) in found {
        reply.bulk(name);
        if with_scores {
            reply.bulk(format_f64(score));
        }
    }
    Ok(())
}
