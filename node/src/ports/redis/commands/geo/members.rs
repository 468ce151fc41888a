//! `GEOADD`, and the commands that read the positions of named members.

use super::geohash::{point_of, score_of, text_of};
use super::point::{Point, parse_unit, write_distance};
use crate::ports::redis::commands::arguments::at_most;
use crate::ports::redis::commands::sorted_sets::add::Options;
use crate::ports::redis::commands::sorted_sets::members::{score, sorted};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn geoadd(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut options = Options::default();
    let mut first = 2;
    for option in args.from(2) {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => options.absent = true,
            b"xx" => options.present = true,
            b"ch" => options.changed = true,
            _ => break,
        }
        first += 1;
    }
    if first == args.len() || !(args.len() - first).is_multiple_of(3) || options.absent && options.present {
        return Err(CommandError::Syntax);
    }
    let pair = |at| Ok((score_of(Point::parse(args.at(at), args.at(at + 1))?), args.at(at + 2)));
    let pairs = (first..args.len()).step_by(3).map(pair).collect::<Result<Vec<_>, CommandError>>()?;
    options.add(session, args.at(1), &pairs, reply)
}

pub(crate) fn geopos(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let points = positions(session, args)?;
    reply.array(points.len());
    for point in points {
        match point {
            Some(point) => point.write(reply),
            None => reply.null_array(),
        }
    }
    Ok(())
}

pub(crate) fn geohash(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let points = positions(session, args)?;
    reply.array(points.len());
    points.into_iter().for_each(|point| reply.bulk_or_null(point.map(text_of)));
    Ok(())
}

pub(crate) fn geodist(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    at_most(args, 5)?;
    let unit_m = args.get(4).map_or(Ok(1.0), parse_unit)?;
    match positions(session, args.until(4))?[..] {
        [Some(from), Some(to)] => write_distance(reply, from.distance_m(to) / unit_m),
        _ => reply.null(),
    }
    Ok(())
}

/// Returns the position of each member that follows the key.
fn positions(session: &Session, args: Args<'_>) -> Result<Vec<Option<Point>>, CommandError> {
    session.engine.read(args.at(1), |view| {
        let fields = sorted(view)?;
        let now_ms = view.map_or(0, |view| view.now_ms());
        Ok(args.from(2).map(|member| score(fields, member, now_ms).map(point_of)).collect())
    })
}
