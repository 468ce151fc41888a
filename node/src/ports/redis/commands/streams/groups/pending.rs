//! `XPENDING` and `XACK`.

use rumour_crdt::StreamId;
use smallvec::SmallVec;

use super::{group_of, no_key_or_group};
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::commands::streams::id;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::consumer_groups::{ConsumerId, Group, Pending};

pub(crate) fn xack(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let acknowledged = session.engine.edit_group(args.at(1), args.at(2), |writer| {
        if !writer.takes(b"", args.len() - 3, false) {
            return Ok(None);
        }
        // Redis checks the group before the IDs.
        let mut ids = args.from(3).map(id::parse).collect::<Result<SmallVec<_, 16>, _>>()?;
        ids.sort_unstable();
        ids.dedup();
        Ok::<_, CommandError>(Some(writer.drop_pending(&ids)?))
    })?;
    reply.count(acknowledged.unwrap_or(0));
    Ok(())
}

/// A request to list pending entries.
#[derive(Clone, Copy)]
struct Listing<'a> {
    idle_ms_min: u64,
    first: StreamId,
    last: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Listing<'a> {
    /// Returns `None` for a request for the summary.
    fn parse(args: Args<'a>) -> Result<Option<Self>, CommandError> {
        match args.len() {
            3 => return Ok(None),
            6..=9 => {}
            _ => return Err(CommandError::Syntax),
        }
        let has_idle = args.at(3).eq_ignore_ascii_case(b"idle");
        let (idle_ms, at) = if has_idle { (integer(args.at(4))?, 5) } else { (0, 3) };
        let count = integer(args.get(at + 2).ok_or(CommandError::Syntax)?)?;
        Ok(Some(Self {
            idle_ms_min: u64::try_from(idle_ms).unwrap_or(0),
            first: id::parse_start(args.at(at))?,
            last: id::parse_end(args.at(at + 1))?,
            count: usize::try_from(count).unwrap_or(0),
            consumer: args.get(at + 3),
        }))
    }

    fn select(self, pending: impl Iterator<Item = Pending>, now_ms: u64) -> Vec<Pending> {
        let within = pending.take_while(|pending| pending.id <= self.last);
        within
            .filter(|it| now_ms.saturating_sub(it.delivered_ms) >= self.idle_ms_min)
            .take(self.count)
            .collect()
    }
}

pub(crate) fn xpending(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let listing = Listing::parse(args)?;
    let now_ms = session.engine.now_ms();
    session.engine.read(args.at(1), |view| {
        let (group, _) =
            group_of(view, args.at(2))?.ok_or_else(|| no_key_or_group(args.at(1), args.at(2)))?;
        let Some(listing) = listing else {
            write_summary(&group, reply);
            return Ok(());
        };
        let selected = match listing.consumer {
            Some(name) => listing.select(group.pending_of(ConsumerId::of(name), listing.first), now_ms),
            None => listing.select(group.pending(listing.first), now_ms),
        };
        reply.array(selected.len());
        for Pending { id, consumer, delivered_ms, deliveries } in selected {
            reply.array(4);
            reply.bulk(id::format(id));
            reply.bulk(group.consumer(consumer).map_or_default(|consumer| consumer.name));
            reply.unsigned(now_ms.saturating_sub(delivered_ms));
            reply.unsigned(deliveries);
        }
        Ok(())
    })
}

fn write_summary(group: &Group<'_>, reply: &mut Reply<'_>) {
    let ends = [group.pending(StreamId::MIN).next(), group.pending(StreamId::MIN).next_back()];
    reply.array(4);
    reply.count(group.count_pending());
    ends.iter().for_each(|end| reply.bulk_or_null(end.map(|pending| id::format(pending.id))));
    if ends[0].is_none() {
        return reply.null_array();
    }
    let mut loads = group.loads();
    loads.retain(|(_, count)| *count > 0);
    reply.array(loads.len());
    for (consumer, count) in loads {
        reply.array(2);
        reply.bulk(consumer.name);
        reply.bulk(count.to_string());
    }
}
