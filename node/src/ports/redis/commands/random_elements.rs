//! Random selection of collection elements.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::seq::index;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{Fields, Member, Payload};

use crate::ports::redis::commands::arguments::element_count;
use crate::ports::redis::protocol::{Args, CommandError};
use crate::ports::redis::session::Session;

/// The number of elements that can be listed in the time that it takes to look one up by its place.
const LISTED_PER_LOOKUP: usize = 8;

/// Returns a random generator for one command, so that other connections do not wait for the shared one.
pub(crate) fn generator(session: &Session) -> SmallRng {
    SmallRng::from_rng(&mut *session.server.rng.lock())
}

/// Parses `[count [option]]` after the key, where `option` asks for a pair instead of each name. Returns the
/// count and whether the option was given.
pub(crate) fn parse_count(args: Args<'_>, option: &[u8]) -> Result<(Option<i64>, bool), CommandError> {
    let count = args.get(2).map(element_count).transpose()?;
    let with_pairs = match args.get(3) {
        None => false,
        Some(word) if args.len() == 4 && word.eq_ignore_ascii_case(option) => true,
        Some(_) => return Err(CommandError::Syntax),
    };
    if with_pairs && count.is_some_and(|count| count.unsigned_abs() > i64::MAX.unsigned_abs() / 2) {
        return Err(CommandError::OutOfRange);
    }
    Ok((count, with_pairs))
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

/// Copies of the chosen elements, so that the reply can be written without holding their shard's lock.
pub(crate) struct ChosenElements<T> {
    items: Vec<T>,
    /// The number of elements to draw from `items`, with repeats, while writing the reply. `None` if `items`
    /// is already the result.
    chosen_later: Option<usize>,
}

impl<T> ChosenElements<T> {
    pub(crate) fn none() -> Self {
        Self { items: Vec::new(), chosen_later: None }
    }

    /// Chooses `wanted` distinct elements or, if `wanted` is negative, `-wanted` elements with repeats. Never
    /// copies more elements than the collection has.
    pub(crate) fn choose<P: Payload>(
        fields: &Fields<P>,
        now_ms: u64,
        wanted: i64,
        rng: &mut impl RngExt,
        copy: impl Fn(Member<'_, P>) -> T,
    ) -> Self {
        let count = usize::try_from(wanted.unsigned_abs()).unwrap_or(usize::MAX);
        let repeats = wanted < 0;
        let chosen_later = (repeats && count > fields.count(now_ms)).then_some(count);
        let chosen = sample(fields, now_ms, count, repeats && chosen_later.is_none(), rng);
        let items = chosen.into_iter().map(copy).collect();
        Self { items, chosen_later }
    }

    pub(crate) fn len(&self) -> usize {
        self.chosen_later.filter(|_| !self.items.is_empty()).unwrap_or(self.items.len())
    }

    /// Calls `write` with each chosen element until it returns false.
    pub(crate) fn write(&self, rng: &mut impl RngExt, mut write: impl FnMut(&T) -> bool) {
        for at in 0..self.len() {
            let at = if self.chosen_later.is_some() { rng.random_range(0..self.items.len()) } else { at };
            if !self.items.get(at).is_some_and(&mut write) {
                break;
            }
        }
    }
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
