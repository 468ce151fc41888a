//! Random selection of collection elements.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::seq::index;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{Fields, Member, Payload};

use crate::engine::View;
use crate::ports::redis::commands::arguments::{element_count, final_flag};
use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The number of elements that can be listed in the time that it takes to look one up by its place.
const LISTED_PER_LOOKUP: usize = 8;

/// Returns a random generator for one command, so that other connections do not wait for the shared one.
pub(crate) fn generator(session: &Session) -> SmallRng {
    SmallRng::from_rng(&mut *session.server.rng.lock())
}

/// The arguments of `HRANDFIELD`, `SRANDMEMBER` or `ZRANDMEMBER` that follow the key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Picks {
    /// A negative count allows repeats. Without a count, the reply is a single element rather than an array.
    pub(crate) count: Option<i64>,
    pub(crate) with_values: bool,
}

impl Picks {
    /// Parses `[count [option]]`, where `option` asks for a pair instead of each name.
    pub(crate) fn parse(args: Args<'_>, option: &[u8]) -> Result<Self, CommandError> {
        let count = args.get(2).map(element_count).transpose()?;
        let with_values = final_flag(args, 3, option)?;
        if with_values && count.is_some_and(|count| count.unsigned_abs() > i64::MAX.unsigned_abs() / 2) {
            return Err(CommandError::OutOfRange);
        }
        Ok(Self { count, with_values })
    }
}

/// Returns `count` random elements that have not expired by `now_ms` (Unix milliseconds), but no more than there
/// are.
pub(crate) fn sample<'a, P: Payload>(
    fields: &'a Fields<P>,
    now_ms: u64,
    count: usize,
    may_repeat: bool,
    rng: &mut impl RngExt,
) -> Vec<Member<'a, P>> {
    if count > fields.count(now_ms) / LISTED_PER_LOOKUP {
        let listed: Vec<_> = fields.members(now_ms).collect();
        #[cfg(test)]
        tests::LISTED.set(tests::LISTED.get() + listed.len());
        let count = count.min(listed.len());
        if may_repeat {
            return (0..count).map(|_| listed[rng.random_range(0..listed.len())]).collect();
        }
        return index::sample(rng, listed.len(), count).into_iter().map(|at| listed[at]).collect();
    }

    // Drawing again after an expired or removed element keeps the choice uniform.
    let mut chosen = Vec::with_capacity(count);
    let mut taken = BTreeSet::new();
    while chosen.len() < count {
        let place = rng.random_range(0..fields.places());
        if let Some(member) = fields.member_at(place, now_ms)
            && (may_repeat || count == 1 || taken.insert(place))
        {
            chosen.push(member);
        }
    }
    chosen
}

/// Replies with random elements of a key. They are copied, so that the reply can be written without holding their
/// shard's lock.
pub(crate) fn pick_elements<P: Payload + 'static, T>(
    session: &Session,
    key: &[u8],
    reply: &mut Reply<'_>,
    picks: Picks,
    fields_of: impl Fn(Option<View<'_>>) -> Result<Option<&Fields<P>>, CommandError>,
    copy: impl Fn(Member<'_, P>) -> T,
    write: impl Fn(&T, &mut Reply<'_>),
) -> CommandResult {
    let count = picks.count.unwrap_or(1);
    let may_repeat = count < 0;
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let mut rng = generator(session);
    // No more elements are copied than the collection has. A longer reply is drawn from the copies.
    let mut draws_later = false;
    let copies: Vec<T> = read_collection(session, key, fields_of, |fields, now_ms| {
        draws_later = may_repeat && wanted > fields.count(now_ms);
        sample(fields, now_ms, wanted, may_repeat && !draws_later, &mut rng).into_iter().map(copy).collect()
    })?;
    let len = if draws_later && !copies.is_empty() { wanted } else { copies.len() };
    if picks.count.is_some() {
        reply.pairs(len, picks.with_values);
    } else if len == 0 {
        reply.null();
    }
    for at in 0..len {
        let at = if draws_later { rng.random_range(0..copies.len()) } else { at };
        write(&copies[at], reply);
        if reply.overflowed() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rumour_crdt::{ActorId, Hlc, Origin, Stamp};

    use super::*;

    thread_local! {
        /// The number of elements that this thread has listed in order to choose from them.
        pub(super) static LISTED: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn few_elements_are_chosen_among_expired_ones_without_a_listing() {
        let mut fields = Fields::<()>::default();
        for seq in 1..=1_000_u64 {
            let stamp = Stamp { time: Hlc::from_bits(seq), actor: ActorId::new(1), seq };
            fields.put_without_delta(&seq.to_le_bytes(), (), Some(seq), Origin { stamp, unbroken_since: 0 });
        }
        let mut rng = SmallRng::seed_from_u64(1);
        let mut expiries = |count: usize| -> BTreeSet<u64> {
            sample(&fields, 800, count, false, &mut rng)
                .into_iter()
                .filter_map(Member::expires_at_ms)
                .collect()
        };

        LISTED.set(0);
        let mut seen = BTreeSet::new();
        for _ in 0..300 {
            let chosen = expiries(20);
            assert_eq!(chosen.len(), 20);
            seen.extend(chosen);
        }
        assert_eq!(LISTED.get(), 0);
        assert_eq!(seen, BTreeSet::from_iter(801..=1_000_u64));
        assert_eq!(expiries(usize::MAX), seen);
    }
}
