//! Recognises *lite* nodes, which own nothing and have no vote.
//!
//! The mark is part of the incarnation. A node therefore knows it from the first handshake or gossip, and from any
//! stamp, and remembers nothing about the lite nodes that have gone.
//!
//! The connection of a dead lite node stays open for a while, so requests to all peers wait for it only while it
//! answers probes, and claims never do. Tombstones can go without it only while it has no link, so an owner
//! disconnects one that keeps reporting late. It follows its members when they restart together as a new
//! cluster.

/// The high bits of a lite node's incarnation. A longer mark would leave too few random bits to keep lite nodes apart.
const MARK: u64 = 0x11_7e5a << 40;
const MARK_BITS: u64 = 0xff_ffff << 40;

/// Returns whether an incarnation is a lite node.
#[inline]
pub(crate) fn is_lite(incarnation: u64) -> bool {
    incarnation & MARK_BITS == MARK
}

/// Turns a random number into the incarnation of a starting node.
pub(crate) fn new_incarnation(random: u64, owns_nothing: bool) -> u64 {
    if owns_nothing {
        MARK | (random & !MARK_BITS)
    } else if is_lite(random) {
        !random
    } else {
        random
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_setting_makes_an_incarnation_lite() {
        for random in [0, 7, MARK, MARK + 7, !MARK, u64::MAX] {
            assert!(is_lite(new_incarnation(random, true)));
            assert!(!is_lite(new_incarnation(random, false)));
        }
    }
}
