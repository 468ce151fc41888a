//! Random selection of collection elements.

use rand::rngs::SmallRng;
use rand::seq::index;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{Fields, Member, Payload};

use crate::redis::commands::arguments::element_count;
use crate::redis::protocol::{Args, CommandError};
use crate::redis::session::Session;

/// The number of choices above which listing all elements once is faster than looking each up by index.
const MANY_CHOICES: u64 = 1_000;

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

/// The elements of a collection, to choose from.
pub(crate) struct Candidates<'a, P: Payload> {
    fields: &'a Fields<P>,
    now_ms: u64,
    /// The list of all elements. `None` if few are chosen and every index holds an element, in which case
    /// they are looked up by index.
    listed: Option<Vec<Member<'a, P>>>,
}

impl<'a, P: Payload> Candidates<'a, P> {
    /// Collects the elements that have not expired by `now_ms` (Unix milliseconds). `choices` is the number
    /// that will be chosen.
    pub(crate) fn new(fields: &'a Fields<P>, now_ms: u64, choices: u64) -> Self {
        let everywhere = !fields.has_expiries() && fields.len() == fields.places();
        let listed = (!everywhere || choices > MANY_CHOICES).then(|| fields.members(now_ms).collect());
        Self { fields, now_ms, listed }
    }

    /// Returns the number of candidates.
    pub(crate) fn len(&self) -> usize {
        self.listed.as_ref().map_or(self.fields.places(), Vec::len)
    }

    /// Returns one random element, or `None` if there are no candidates.
    pub(crate) fn one(&self, rng: &mut impl RngExt) -> Option<Member<'a, P>> {
        let len = self.len();
        if len == 0 { None } else { self.get(rng.random_range(0..len)) }
    }

    /// Returns at most `count` distinct random elements, in no particular order.
    pub(crate) fn several(&self, count: usize, rng: &mut impl RngExt) -> impl Iterator<Item = Member<'a, P>> {
        let chosen = index::sample(rng, self.len(), count.min(self.len()));
        chosen.into_iter().filter_map(|index| self.get(index))
    }

    fn get(&self, index: usize) -> Option<Member<'a, P>> {
        match &self.listed {
            Some(listed) => listed.get(index).copied(),
            None => self.fields.member_at(index, self.now_ms),
        }
    }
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
        let candidates = Candidates::new(fields, now_ms, wanted.unsigned_abs());
        let count = usize::try_from(wanted.unsigned_abs()).unwrap_or(usize::MAX);
        let repeats = wanted < 0;
        let chosen_later = (repeats && count > candidates.len()).then_some(count);
        let items = if repeats && chosen_later.is_none() {
            (0..count).filter_map(|_| candidates.one(rng)).map(copy).collect()
        } else {
            candidates.several(count, rng).map(copy).collect()
        };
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
