//! `XCLAIM` and `XAUTOCLAIM`. Both drop the pending entries that were deleted from the stream.

use rumour_crdt::StreamId;

use super::{no_key_or_group, note_request, notify_new_consumer, write_entries_with};
use crate::engine::GroupWriter;
use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::commands::streams::error::GroupError;
use crate::ports::redis::commands::streams::id;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;
use crate::replica::consumer_groups::{ConsumerId, Pending};

const DEFAULT_COUNT: usize = 100;
/// The number of pending entries that `XAUTOCLAIM` examines for each that it may claim.
const LOOKS_PER_CLAIM: usize = 10;
/// The highest count that Redis accepts.
const COUNT_MAX: i64 = i64::MAX / 16;

/// The conditions and the effects of a claim.
#[derive(Clone, Copy)]
struct Claim {
    consumer: ConsumerId,
    idle_ms_min: u64,
    /// The new time of the delivery, if it is not now, and the new number of deliveries.
    delivered_ms: Option<u64>,
    deliveries: Option<u64>,
    is_forced: bool,
    lists_ids: bool,
}

enum Outcome {
    Claimed,
    Deleted,
    Skipped,
}

fn number(argument: &[u8], meaning: &'static str, command: &'static str) -> Result<i64, CommandError> {
    Ok(parse_i64(argument).ok_or(GroupError::InvalidArgument { meaning, command })?)
}

impl Claim {
    fn parse(args: Args<'_>, command: &'static str) -> Result<Self, CommandError> {
        Ok(Self {
            consumer: ConsumerId::of(args.at(3)),
            idle_ms_min: u64::try_from(number(args.at(4), "min-idle-time", command)?).unwrap_or(0),
            delivered_ms: None,
            deliveries: None,
            is_forced: false,
            lists_ids: false,
        })
    }

    /// Parses the options of `XCLAIM`, and returns the argument of `LASTID`.
    fn parse_options(
        &mut self,
        options: Args<'_>,
        now_ms: u64,
        lead_ms: u64,
    ) -> Result<StreamId, CommandError> {
        let mut words = options.from(0);
        let mut last_id = StreamId::MIN;
        while let Some(option) = words.next() {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let unknown = || GroupError::UnknownClaimOption(text(option));
            let mut value = || words.next().ok_or_else(unknown);
            if is("force") {
                self.is_forced = true;
            } else if is("justid") {
                self.lists_ids = true;
            } else if is("idle") {
                let idle_ms = u64::try_from(number(value()?, "IDLE option", "XCLAIM")?);
                self.delivered_ms = idle_ms.ok().and_then(|idle_ms| now_ms.checked_sub(idle_ms));
            } else if is("time") {
                let at_ms = u64::try_from(number(value()?, "TIME option", "XCLAIM")?);
                self.delivered_ms = at_ms.ok().map(|at_ms| at_ms + lead_ms).filter(|at_ms| *at_ms <= now_ms);
            } else if is("retrycount") {
                self.deliveries = u64::try_from(number(value()?, "RETRYCOUNT option", "XCLAIM")?).ok();
            } else if is("lastid") {
                last_id = id::parse(value()?)?;
            } else {
                return Err(unknown().into());
            }
        }
        Ok(last_id)
    }

    fn apply(self, writer: &mut GroupWriter<'_, '_>, id: StreamId) -> Result<Outcome, CommandError> {
        let group = writer.group();
        let now_ms = writer.now_ms();
        let present = group.pending_entry(id);
        let exists = group.stream.range(id..=id).next().is_some();
        let counted = |before: u64| Pending {
            id,
            consumer: self.consumer,
            delivered_ms: self.delivered_ms.unwrap_or(now_ms),
            deliveries: self.deliveries.unwrap_or(before.saturating_add(u64::from(!self.lists_ids))),
        };
        match present {
            Some(present) if !exists && writer.awaits_entry(present) => return Ok(Outcome::Skipped),
            Some(_) if !exists => {
                writer.drop_pending(&[id])?;
                return Ok(Outcome::Deleted);
            }
            Some(present) if now_ms.saturating_sub(present.delivered_ms) >= self.idle_ms_min => {
                writer.redeliver(present.consumer, counted(present.deliveries))?;
            }
            None if exists && self.is_forced => writer.add_pending(counted(1))?,
            _ => return Ok(Outcome::Skipped),
        }
        Ok(Outcome::Claimed)
    }

    fn write(self, writer: &GroupWriter<'_, '_>, claimed: &[StreamId], reply: &mut Reply<'_>) {
        if self.lists_ids {
            return reply.bulk_array(claimed.iter().copied().map(id::format));
        }
        let stream = writer.group().stream;
        reply.array(claimed.iter().map(|id| stream.range(*id..=*id).count()).sum());
        claimed.iter().for_each(|id| _ = write_entries_with(stream, *id, reply));
    }
}

/// Changes the group of a request. `claim` returns whether it has claimed any entry.
fn claim_in_group(
    session: &mut Session,
    args: Args<'_>,
    claim: impl FnOnce(&mut GroupWriter<'_, '_>) -> Result<bool, CommandError>,
) -> CommandResult {
    let is_new = session.engine.write(args.at(1), |key| {
        key.change_group(args.at(2), |writer| {
            let is_active = claim(writer)?;
            note_request(writer, args.at(3), is_active)
        })
    })??;
    if is_new.ok_or_else(|| no_key_or_group(args.at(1), args.at(2)))? {
        notify_new_consumer(session, args.at(1));
    }
    Ok(())
}

pub(crate) fn xclaim(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let lead_ms = session.engine.lead_ms();
    claim_in_group(session, args, |writer| {
        let mut claim = Claim::parse(args, "XCLAIM")?;
        let ids = Vec::from_iter(args.from(5).map_while(|word| id::parse(word).ok()));
        let last_id = claim.parse_options(args.without(5 + ids.len()), writer.now_ms(), lead_ms)?;
        writer.check_room(args.at(3), ids.len())?;
        writer.cursor.skip_to(last_id);
        let mut claimed = Vec::new();
        for id in ids {
            if matches!(claim.apply(writer, id)?, Outcome::Claimed) {
                claimed.push(id);
            }
        }
        claim.write(writer, &claimed, reply);
        Ok(!claimed.is_empty())
    })
}

pub(crate) fn xautoclaim(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut claim = Claim::parse(args, "XAUTOCLAIM")?;
    let start = id::parse_start(args.at(5))?;
    let mut count = DEFAULT_COUNT;
    let mut words = args.from(6);
    while let Some(option) = words.next() {
        if option.eq_ignore_ascii_case(b"justid") {
            claim.lists_ids = true;
            continue;
        }
        let value =
            words.next().filter(|_| option.eq_ignore_ascii_case(b"count")).ok_or(CommandError::Syntax)?;
        let valid = parse_i64(value).filter(|count| (1..=COUNT_MAX).contains(count));
        count = valid.and_then(|count| usize::try_from(count).ok()).ok_or(GroupError::CountNotPositive)?;
    }
    claim_in_group(session, args, |writer| {
        writer.check_room(args.at(3), 0)?;
        let first_from = |writer: &GroupWriter<'_, '_>, from: Option<StreamId>| {
            let group = writer.group();
            group.pending(from?).next().map(|pending| pending.id)
        };
        let mut next = first_from(writer, Some(start));
        let mut claimed = Vec::new();
        let mut deleted = Vec::new();
        for _ in 0..count.saturating_mul(LOOKS_PER_CLAIM) {
            let Some(id) = next.filter(|_| claimed.len() + deleted.len() < count) else { break };
            match claim.apply(writer, id)? {
                Outcome::Claimed => claimed.push(id),
                Outcome::Deleted => deleted.push(id),
                Outcome::Skipped => {}
            }
            next = first_from(writer, id::next(id));
        }
        reply.array(3);
        reply.bulk(id::format(next.unwrap_or_default()));
        claim.write(writer, &claimed, reply);
        reply.bulk_array(deleted.into_iter().map(id::format));
        Ok(!claimed.is_empty())
    })
}
