//! The primitives of the [packed form](crate::PackedEntry) and of [write records](crate::WriteRecord).
//!
//! A stamp takes 24 bytes, and a key's stamps are mostly alike. They are therefore written as differences
//! from one base stamp, which takes three bytes for the stamps of one command.

use smallvec::SmallVec;

use crate::varint::{self, unzigzag, zigzag};
use crate::{ActorId, Dot, Hlc, Stamp};

/// What the stamps of one packed entry refer to.
#[derive(Debug)]
pub(crate) struct Base {
    time: Hlc,
    seq: u64,
    /// The actor of the base stamp, followed by the others in order of first use.
    actors: SmallVec<[ActorId; 3]>,
}

impl Clone for Base {
    /// The derived method would copy the actors one by one.
    #[inline]
    fn clone(&self) -> Self {
        Self { time: self.time, seq: self.seq, actors: SmallVec::from_slice(&self.actors) }
    }
}

impl Base {
    #[inline]
    pub(crate) fn new(stamp: Stamp) -> Self {
        Self { time: stamp.time, seq: stamp.seq, actors: SmallVec::from_buf_and_len([stamp.actor; 3], 1) }
    }

    pub(crate) fn stamp(&self) -> Stamp {
        Stamp { time: self.time, actor: self.actors[0], seq: self.seq }
    }

    /// Returns `None` if `intern` has no number for an actor.
    pub(crate) fn pack(
        &self,
        out: &mut Vec<u8>,
        intern: &mut dyn FnMut(ActorId) -> Option<u16>,
    ) -> Option<()> {
        out.extend_from_slice(&self.time.bits().to_le_bytes());
        varint::put(out, self.seq);
        for (at, actor) in self.actors.iter().enumerate() {
            let has_next = at + 1 < self.actors.len();
            varint::put(out, u64::from(intern(*actor)?) << 1 | u64::from(has_next));
        }
        Some(())
    }

    #[inline]
    pub(crate) fn unpack(from: &mut &[u8], actor: &dyn Fn(u16) -> ActorId) -> Self {
        let time = Hlc::from_bits(bytes::Buf::get_u64_le(from));
        let mut base = Self { time, seq: varint::take(from), actors: SmallVec::new() };
        loop {
            let number = varint::take(from);
            base.actors.push(actor((number >> 1) as u16));
            if number & 1 == 0 {
                return base;
            }
        }
    }

    /// Writes the base for another node, which knows the first actor.
    #[inline]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.time.bits().to_le_bytes());
        varint::put(out, self.seq);
        varint::put(out, self.actors.len() as u64 - 1);
        self.actors[1..].iter().for_each(|actor| out.extend_from_slice(&actor.get().to_le_bytes()));
    }

    /// The inverse of [`encode`](Self::encode). Treats invalid bytes as an [`Unpacker`] does.
    #[inline]
    pub(crate) fn decode(from: &mut &[u8], first: ActorId) -> Self {
        let time = Hlc::from_bits(take_word(from));
        let mut base = Self::new(Stamp { time, actor: first, seq: varint::take(from) });
        for _ in 0..varint::take(from).min(from.len() as u64) {
            base.actors.push(ActorId::new(take_word(from)));
        }
        base
    }
}

#[inline]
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
    #[inline]
    pub(crate) fn number(&mut self, number: u64) {
        varint::put(self.out, number);
    }

    #[inline]
    pub(crate) fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    /// Writes a number that is likely to be large in eight bytes.
    pub(crate) fn word(&mut self, word: u64) {
        self.out.extend_from_slice(&word.to_le_bytes());
    }

    /// Writes a float. Round numbers take few bytes, because their mantissa ends in zeros.
    pub(crate) fn float(&mut self, float: f64) {
        self.number(float.to_bits().swap_bytes());
    }

    #[inline]
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.out.extend_from_slice(bytes);
    }

    #[inline]
    pub(crate) fn seq(&mut self, seq: u64) {
        self.number(zigzag(seq.wrapping_sub(self.base.seq)));
    }

    #[inline]
    pub(crate) fn time(&mut self, time: Hlc) {
        self.number(zigzag(time.bits().wrapping_sub(self.base.time.bits())));
    }

    #[inline]
    pub(crate) fn dot(&mut self, Dot { actor, seq }: Dot) {
        let actors = &mut self.base.actors;
        let at = actors.iter().position(|known| *known == actor).unwrap_or_else(|| {
            actors.push(actor);
            actors.len() - 1
        });
        self.count(at);
        self.seq(seq);
    }

    #[inline]
    pub(crate) fn stamp(&mut self, Stamp { time, actor, seq }: Stamp) {
        self.dot(Dot { actor, seq });
        self.time(time);
    }

    /// Inserts at offset `at` what `write` makes of the base. Its list of actors is complete only at the end, but
    /// a reader needs it first.
    #[inline]
    pub(crate) fn insert_base<R>(self, at: usize, write: impl FnOnce(&Base, &mut Vec<u8>) -> R) -> R {
        let end = self.out.len();
        let written = write(&self.base, self.out);
        let len = self.out.len() - end;
        self.out[at..].rotate_right(len);
        written
    }

    /// Writes whatever `write` writes, preceded by its length so that a reader can skip it.
    #[inline]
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
    #[inline]
    pub(crate) fn number(&mut self) -> u64 {
        varint::take(&mut self.rest)
    }

    #[inline]
    pub(crate) fn count(&mut self) -> usize {
        self.number() as usize
    }

    /// Limits the claimed length of a list, so that invalid input cannot cause a long loop or a large allocation.
    #[inline]
    pub(crate) fn at_most(&self, items: usize) -> usize {
        items.min(self.rest.len())
    }

    #[inline]
    pub(crate) fn word(&mut self) -> u64 {
        take_word(&mut self.rest)
    }

    pub(crate) fn float(&mut self) -> f64 {
        f64::from_bits(self.number().swap_bytes())
    }

    #[inline]
    pub(crate) fn bytes(&mut self) -> &'a [u8] {
        let len = self.count();
        let (bytes, rest) = self.rest.split_at(self.at_most(len));
        self.rest = rest;
        bytes
    }

    #[inline]
    pub(crate) fn seq(&mut self) -> u64 {
        self.base.seq.wrapping_add(unzigzag(self.number()))
    }

    #[inline]
    pub(crate) fn time(&mut self) -> Hlc {
        Hlc::from_bits(self.base.time.bits().wrapping_add(unzigzag(self.number())))
    }

    #[inline]
    pub(crate) fn dot(&mut self) -> Dot {
        let actor = self.base.actors.get(self.count()).copied().unwrap_or_else(|| {
            self.rest = &[];
            ActorId::new(0)
        });
        Dot { actor, seq: self.seq() }
    }

    #[inline]
    pub(crate) fn stamp(&mut self) -> Stamp {
        let Dot { actor, seq } = self.dot();
        Stamp { time: self.time(), actor, seq }
    }
}
