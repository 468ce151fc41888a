//! Helpers shared by the sorted-set commands for reading, storing and replying with scored members.

use rumour_crdt::{Fields, Member, OwnedName, Score};

use crate::engine::{View, Writer, element_bytes};
use crate::ports::redis::protocol::{CommandError, CommandResult, Reply};

/// A member with its score, copied so that the sorted set is not locked while it is used.
pub(crate) type Scored = (OwnedName, f64);

/// Returns the members of a key that must be a sorted set.
pub(crate) fn sorted(view: Option<View<'_>>) -> Result<Option<&Fields<Score>>, CommandError> {
    view.map(|view| view.sorted().ok_or(CommandError::WrongType)).transpose()
}

pub(crate) fn score(fields: Option<&Fields<Score>>, member: &[u8], now_ms: u64) -> Option<f64> {
    fields.and_then(|fields| fields.member(member, now_ms)).map(Member::score)
}

/// Overwrites a key with `members`, or deletes it if `members` is empty.
pub(crate) fn replace(key: &mut Writer<'_>, members: &[Scored]) -> CommandResult {
    if members.is_empty() {
        key.delete();
        return Ok(());
    }
    key.limits().check_payload(members.iter().map(|(name, _)| element_bytes(name, 0)).sum())?;
    key.replace();
    let mut elements = key.sorted()?;
    for (name, score) in members {
        elements.put(name, Score(*score), None);
    }
    Ok(())
}

/// Replies with the members, including their scores if `scores` is set.
pub(crate) fn write_members(reply: &mut Reply<'_>, members: &[(impl AsRef<[u8]>, f64)], scores: bool) {
    reply.pairs(members.len(), scores);
    for (name, score) in members {
        write_member(reply, name.as_ref(), scores.then_some(*score));
        if reply.overflowed() {
            break;
        }
    }
}

/// Writes one member of an array, with its score if there is one.
pub(crate) fn write_member(reply: &mut Reply<'_>, name: &[u8], score: Option<f64>) {
    reply.pair(score.is_some());
    reply.bulk(name);
    if let Some(score) = score {
        reply.double(score);
    }
}
