//! The primitives of the [packed form](crate::PackedEntry) and of [write records](crate::WriteRecord).
//!
//! A stamp takes 24 bytes, and a key's stamps are mostly alike. They are therefore written as differences
//! from one base stamp, which takes three bytes for the stamps of one command.

use smallvec::SmallVec;

use crate::varint::{self, unzigzag, zigzag};
use crate::{ActorId, Dot, Hlc, Stamp};

/// The bit of a packed actor's number that announces another actor.
const HAS_NEXT: u64 = 1;

/// What the stamps of one packed entry refer to. An actor is written as its place in the base.
#[derive(Debug)]
pub(crate) struct Base {
    /// Its actor has place 0.
    stamp: Stamp,
    /// The actors from place 1 on.
    others: SmallVec<ActorId, 2>,
}

impl Clone for Base {
    /// The derived method takes several times as many instructions for a short list.
    #[inline(always)]
    fn clone(&self) -> Self {
        let others = match self.others[..] {
            [] => SmallVec::new(),
            [one, other] => SmallVec::inline([one, other]),
            _ => SmallVec::from(self.others.as_slice()),
        };
        Self { stamp: self.stamp, others }
    }
}

impl Base {
    #[inline(always)]
    pub(crate) fn new(stamp: Stamp) -> Self {
        Self { stamp, others: SmallVec::new() }
    }

    #[inline(always)]
    pub(crate) fn stamp(&self) -> Stamp {
        self.stamp
    }

    fn pack(&self, out: &mut Vec<u8>, intern: &mut dyn FnMut(ActorId) -> Option<u16>) -> Option<()> {
        put_time_and_seq(out, self.stamp);
        let mut number = intern(self.stamp.actor)?;
        for actor in &self.others {
            varint::put(out, u64::from(number) << 1 | HAS_NEXT);
            number = intern(*actor)?;
        }
        varint::put(out, u64::from(number) << 1);
        Some(())
    }

    /// Also returns the packed numbers of the actors.
    #[inline(always)]
    pub(crate) fn unpack<'a>(
        from: &mut &'a [u8],
        actor: &(impl Fn(u16) -> ActorId + ?Sized),
    ) -> (Self, &'a [u8]) {
        let time = Hlc::from_bits(take_word(from));
        let seq = varint::take(from);
        let numbers = *from;
        let mut number = varint::take(from);
        let mut base = Self::new(Stamp { time, actor: actor((number >> 1) as u16), seq });
        while number & HAS_NEXT != 0 {
            number = varint::take(from);
            base.others.push(actor((number >> 1) as u16));
        }
        (base, &numbers[..numbers.len() - from.len()])
    }

    /// Writes a copy of this base that has `stamp` as its stamp, and returns the copy. The actor of `stamp` must be
    /// listed already, and changes places with the first one. `numbers` is the packed list that `unpack` returned.
    #[inline(always)]
    pub(crate) fn repack_at(&self, stamp: Stamp, numbers: &[u8], out: &mut Vec<u8>) -> Self {
        let mut base = Self { stamp, ..self.clone() };
        put_time_and_seq(out, stamp);
        if stamp.actor == self.stamp.actor {
            out.extend_from_slice(numbers);
        } else {
            let at = self.others.iter().position(|actor| *actor == stamp.actor).expect("the actor is listed");
            base.others[at] = self.stamp.actor;
            put_swapped(out, numbers, at + 1);
        }
        base
    }

    /// Adds an actor unless it is listed, and returns its place.
    #[inline(always)]
    fn place_of(&mut self, actor: ActorId) -> usize {
        if actor == self.stamp.actor {
            return 0;
        }
        1 + self.others.iter().position(|known| *known == actor).unwrap_or_else(|| self.add(actor))
    }

    #[inline(never)]
    fn add(&mut self, actor: ActorId) -> usize {
        self.others.push(actor);
        self.others.len() - 1
    }

    /// Writes the base for another node, which knows the first actor, and then what `parts` writes.
    #[inline(always)]
    pub(crate) fn encode_before(
        self,
        out: &mut Vec<u8>,
        parts: impl FnOnce(&mut Packer<'_>) -> Option<()>,
    ) -> Option<()> {
        put_time_and_seq(out, self.stamp);
        // The other actors are known only at the end, and most records have none.
        let others_at = out.len();
        out.push(0);
        let mut to = Packer { out, base: self };
        parts(&mut to)?;
        if !to.base.others.is_empty() {
            to.base.encode_others(others_at, to.out);
        }
        Some(())
    }

    /// Replaces the empty list of other actors at offset `at`.
    fn encode_others(&self, at: usize, out: &mut Vec<u8>) {
        let end = out.len();
        varint::put(out, self.others.len() as u64);
        self.others.iter().for_each(|actor| out.extend_from_slice(&actor.get().to_le_bytes()));
        let len = out.len() - end;
        out[at] = out.remove(end);
        out[at + 1..].rotate_right(len - 1);
    }

    /// The inverse of [`encode_before`](Self::encode_before). Treats invalid bytes as an [`Unpacker`] does.
    #[inline(always)]
    pub(crate) fn decode(from: &mut &[u8], first: ActorId) -> Self {
        let time = Hlc::from_bits(take_word(from));
        let mut base = Self::new(Stamp { time, actor: first, seq: varint::take(from) });
        for _ in 0..varint::take(from).min(from.len() as u64) {
            base.others.push(ActorId::new(take_word(from)));
        }
        base
    }
}

#[inline(always)]
fn put_time_and_seq(out: &mut Vec<u8>, stamp: Stamp) {
    out.extend_from_slice(&stamp.time.bits().to_le_bytes());
    varint::put(out, stamp.seq);
}

/// Appends the packed numbers of a base's actors, with the first and the one at `place` exchanged.
fn put_swapped(out: &mut Vec<u8>, mut packed: &[u8], place: usize) {
    let mut numbers = SmallVec::<u64, 8>::new();
    while !packed.is_empty() {
        numbers.push(varint::take(&mut packed) & !HAS_NEXT);
    }
    numbers.swap(0, place);
    for (at, number) in numbers.iter().enumerate() {
        varint::put(out, number | u64::from(at + 1 < numbers.len()));
    }
}

#[inline(always)]
fn take_word(from: &mut &[u8]) -> u64 {
    let (word, rest) = from.split_first_chunk().unwrap_or((&[0; 8], &[]));
    *from = rest;
    u64::from_le_bytes(*word)
}

/// Writes the parts of a packed entry.
pub(crate) struct Packer<'a> {
    pub(crate) out: &'a mut Vec<u8>,
    pub(crate) base: Base,
}

impl Packer<'_> {
    #[inline(always)]
    pub(crate) fn number(&mut self, number: u64) {
        varint::put(self.out, number);
    }

    #[inline(always)]
    pub(crate) fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    /// Writes a number that is likely to be large in eight bytes.
    #[inline(always)]
    pub(crate) fn word(&mut self, word: u64) {
        self.out.extend_from_slice(&word.to_le_bytes());
    }

    /// Writes a float. Round numbers take few bytes, because their mantissa ends in zeros.
    pub(crate) fn float(&mut self, float: f64) {
        self.number(float.to_bits().swap_bytes());
    }

    #[inline(always)]
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.out.extend_from_slice(bytes);
    }

    #[inline(always)]
    pub(crate) fn seq(&mut self, seq: u64) {
        self.number(zigzag(seq.wrapping_sub(self.base.stamp.seq)));
    }

    #[inline(always)]
    pub(crate) fn time(&mut self, time: Hlc) {
        self.number(zigzag(time.bits().wrapping_sub(self.base.stamp.time.bits())));
    }

    #[inline(always)]
    pub(crate) fn dot(&mut self, Dot { actor, seq }: Dot) {
        let place = self.base.place_of(actor);
        self.count(place);
        self.seq(seq);
    }

    #[inline(always)]
    pub(crate) fn stamp(&mut self, Stamp { time, actor, seq }: Stamp) {
        self.dot(Dot { actor, seq });
        self.time(time);
    }

    /// Inserts the packed base at offset `at`. Its list of actors is complete only at the end, but a reader needs it
    /// first. Returns `None` if `intern` has no number for an actor.
    #[inline(always)]
    pub(crate) fn insert_base(self, at: usize, intern: &mut dyn FnMut(ActorId) -> Option<u16>) -> Option<()> {
        let end = self.out.len();
        self.base.pack(self.out, intern)?;
        let len = self.out.len() - end;
        self.out[at..].rotate_right(len);
        Some(())
    }

    /// Writes whatever `write` writes, preceded by its length so that a reader can skip it.
    #[inline(always)]
    pub(crate) fn sized(&mut self, write: impl FnOnce(&mut Self) -> Option<()>) -> Option<()> {
        let at = self.out.len();
        self.out.push(0);
        write(self)?;
        match self.out.len() - at - 1 {
            len @ ..0x80 => self.out[at] = len as u8,
            len => {
                let mut prefix = Vec::new();
                varint::put(&mut prefix, len as u64);
                self.out.splice(at..=at, prefix);
            }
        }
        Some(())
    }
}

/// Reads what a [`Packer`] wrote.
///
/// No input makes it panic. A read that fails returns an unspecified result and consumes all remaining bytes, so a
/// caller detects invalid input by requiring a final byte.
pub(crate) struct Unpacker<'a, 'b> {
    pub(crate) rest: &'a [u8],
    pub(crate) base: &'b Base,
}

impl<'a> Unpacker<'a, '_> {
    #[inline(always)]
    pub(crate) fn number(&mut self) -> u64 {
        varint::take(&mut self.rest)
    }

    #[inline(always)]
    pub(crate) fn count(&mut self) -> usize {
        self.number() as usize
    }

    /// Returns the bytes that were read since `earlier` was the rest.
    #[inline(always)]
    pub(crate) fn read_since(&self, earlier: &'a [u8]) -> &'a [u8] {
        &earlier[..earlier.len() - self.rest.len()]
    }

    /// Limits the claimed length of a list, so that invalid input cannot cause a long loop or a large allocation.
    #[inline(always)]
    pub(crate) fn at_most(&self, items: usize) -> usize {
        items.min(self.rest.len())
    }

    #[inline(always)]
    pub(crate) fn word(&mut self) -> u64 {
        take_word(&mut self.rest)
    }

    pub(crate) fn float(&mut self) -> f64 {
        f64::from_bits(self.number().swap_bytes())
    }

    #[inline(always)]
    pub(crate) fn bytes(&mut self) -> &'a [u8] {
        let len = self.count();
        let (bytes, rest) = self.rest.split_at(self.at_most(len));
        self.rest = rest;
        bytes
    }

    #[inline(always)]
    pub(crate) fn seq(&mut self) -> u64 {
        self.base.stamp.seq.wrapping_add(unzigzag(self.number()))
    }

    #[inline(always)]
    pub(crate) fn time(&mut self) -> Hlc {
        Hlc::from_bits(self.base.stamp.time.bits().wrapping_add(unzigzag(self.number())))
    }

    #[inline(always)]
    pub(crate) fn dot(&mut self) -> Dot {
        let actor = match self.count().checked_sub(1) {
            None => self.base.stamp.actor,
            Some(at) => self.base.others.get(at).copied().unwrap_or_else(|| {
                self.rest = &[];
                ActorId::new(0)
            }),
        };
        Dot { actor, seq: self.seq() }
    }

    #[inline(always)]
    pub(crate) fn stamp(&mut self) -> Stamp {
        let Dot { actor, seq } = self.dot();
        Stamp { time: self.time(), actor, seq }
    }
}
