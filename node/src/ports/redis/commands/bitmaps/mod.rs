//! Commands about bitmaps, which are ordinary strings. Bit 0 is the most significant bit of the first byte.
//!
//! Each change replaces the whole value, so the later of two concurrent changes wins.

pub(crate) mod bit;
pub(crate) mod bitfield;
pub(crate) mod bitop;
mod bits;
pub(crate) mod search;
