//! `GEOSEARCH`, `GEORADIUS` and their variants.

use std::ops::Bound;

use rumour_crdt::{Fields, OwnedName, Score};

use super::geohash::point_of;
use super::point::write_distance;
use super::query::{Form, Locate, Order, Query};
use crate::ports::redis::commands::sorted_sets::members::{Scored, replace, score, sorted};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// A member within the searched area.
struct Match {
    name: OwnedName,
    score: f64,
    /// The distance from the centre, in the unit of the request.
    distance: f64,
}

pub(crate) fn search(
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    form: Form,
) -> CommandResult {
    let source = args.at(if form == Form::SearchStore { 2 } else { 1 });
    let (query, mut matches) = session.engine.read(source, |view| {
        let fields = sorted(view)?;
        let now_ms = view.map_or(0, |view| view.now_ms());
        let locate: Locate<'_> = &|member| score(fields, member, now_ms).map(point_of);
        let query = Query::parse(form, args, fields.map(|_| locate))?;
        let matches = fields.map_or_default(|fields| find(fields, &query));
        Ok::<_, CommandError>((query, matches))
    })?;
    match query.order {
        Some(Order::NearestFirst) => matches.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(Order::FarthestFirst) => matches.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    matches.truncate(query.count.unwrap_or(usize::MAX));
    let Some(destination) = query.destination else {
        write_matches(reply, &query, &matches);
        return Ok(());
    };
    let scored =
        |found: Match| (found.name, if query.stores_distance { found.distance } else { found.score });
    let members: Vec<Scored> = matches.into_iter().map(scored).collect();
    session.store_result(destination, members.len(), |key| replace(key, &members))?;
    reply.count(members.len());
    Ok(())
}

/// Returns the members in the query's area. Only the members of the surrounding cells are examined.
fn find(fields: &Fields<Score>, query: &Query<'_>) -> Vec<Match> {
    let Some(area) = query.area() else { return Vec::new() };
    let candidates = area.score_ranges().into_iter().flat_map(|scores| {
        fields
            .index()
            .members_by_score(Bound::Included(scores.start as f64), Bound::Excluded(scores.end as f64))
    });
    let matches = candidates.filter_map(|(score, name)| {
        let distance = area.distance_m(point_of(score))? / query.unit_m;
        Some(Match { name: name.into(), score, distance })
    });
    matches.take(query.count.filter(|_| query.takes_any).unwrap_or(usize::MAX)).collect()
}

fn write_matches(reply: &mut Reply<'_>, query: &Query<'_>, matches: &[Match]) {
    reply.array(matches.len());
    for found in matches {
        if query.details() > 0 {
            reply.array(1 + query.details());
        }
        reply.bulk(&found.name);
        if query.with_distance {
            write_distance(reply, found.distance);
        }
        if query.with_score {
            reply.integer(found.score as i64);
        }
        if query.with_position {
            point_of(found.score).write(reply);
        }
        if reply.overflowed() {
            break;
        }
    }
}
