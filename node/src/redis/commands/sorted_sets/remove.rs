//! `ZREM`, `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.

use bytes::Bytes;
use rumour_crdt::{Kind, Name, Score};

use crate::engine::Engine;
use crate::redis::commands::sorted_sets::bounds::{Bounds, By};
use crate::redis::commands::sorted_sets::members::{Scored, sorted};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::{LongChange, Session};

pub(crate) fn zrem(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.engine.remove_elements(args.at(1), Kind::SortedSet, &args.from(2))?);
    Ok(())
}

pub(crate) fn zremrangebyrank(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    remove_by(session, args, reply, By::Rank)
}

pub(crate) fn zremrangebyscore(
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    remove_by(session, args, reply, By::Score)
}

pub(crate) fn zremrangebylex(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    remove_by(session, args, reply, By::Name)
}

fn remove_by(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>, by: By) -> CommandResult {
    let [key, min, max] = [1, 2, 3].map(|at| Bytes::copy_from_slice(args.at(at)));
    session.run_long_change(RangeRemoval { key, by, min, max, rest: None, removed: 0 }, reply)
}

/// The state of a range removal that runs in steps. Members added in between are removed too, unless the
/// removal has already passed their position.
#[derive(Debug)]
struct RangeRemoval {
    key: Bytes,
    by: By,
    min: Bytes,
    max: Bytes,
    /// The first and last member that remain to be examined. `None` before the first step.
    rest: Option<(Scored, Scored)>,
    removed: usize,
}

impl LongChange for RangeRemoval {
    fn step(&mut self, engine: &Engine, most: usize) -> Result<bool, CommandError> {
        let bounds = Bounds::parse(self.by, &self.min, &self.max)?;
        engine.write(&self.key, |key| {
            let Some(fields) = sorted(key.view())? else { return Ok(true) };
            let Some((from, last)) = self.rest.take().or_else(|| bounds.ends(fields)) else {
                return Ok(true);
            };
            let order = fields.index();
            let is_left = |(score, name): &(f64, Name<'_>)| {
                (Score(*score), name.as_bytes()) <= (Score(last.1), &*last.0)
            };
            let next = order.members().skip(order.rank_of(from.1, &from.0)).take_while(is_left).take(most);
            let next: Vec<Scored> = next.map(|(score, name)| (name.into(), score)).collect();
            if next.iter().any(|(name, _)| bounds.has(name)) {
                let mut elements = key.sorted()?;
                let removed = next.iter().filter(|(name, _)| bounds.has(name) && elements.remove(name));
                self.removed += removed.count();
            }
            let is_whole = next.len() == most;
            self.rest = next.into_iter().next_back().filter(|_| is_whole).map(|from| (from, last));
            Ok(self.rest.is_none())
        })?
    }

    fn write(&self, reply: &mut Reply<'_>) {
        reply.count(self.removed);
    }
}
