//! Rejects messages that would crash chitchat. It assumes that versions increase, and a small compressed
//! message can expand a thousandfold.

use std::borrow::Cow;

use chitchat::{Chitchat, ChitchatId, Deserializable, Serializable};

use super::digest_bytes;
use super::stale::{NO_HEARTBEAT, StaleIncarnations};

/// The maximum number of compressed blocks in a message. Each expands to at most 64 KiB, and legitimate ones
/// hold 16 KiB.
const BLOCKS_LIMIT: usize = 16;
const BLOCK_BYTES_LIMIT: usize = 64 * 1024;
/// The maximum size of a digest, whether a peer's or this node's. New nodes are rejected before a legitimate digest
/// grows this large.
pub(super) const DIGEST_BYTES_LIMIT: usize = 55_000;
/// An upper bound on versions. No node updates its gossip state this often.
const VERSION_LIMIT: u64 = u64::MAX / 2;

/// Bytes before the message type: magic number and version.
const HEAD_BYTES: usize = 3;
const TYPE_SYN: u8 = 0;
const TYPE_SYN_ACK: u8 = 1;
const TYPE_ACK: u8 = 2;
const BLOCK_END: u8 = 0;
const BLOCK_COMPRESSED: u8 = 1;
const CHANGE_NODE: u8 = 0;
const CHANGE_KEY_VALUE: u8 = 1;

/// Rejects a message that no well-behaved node would send to `me`, whose state is at `own_version`.
pub(super) fn check(message: &[u8], me: &ChitchatId, own_version: u64) -> anyhow::Result<()> {
    let Some((head, mut rest)) = message.split_at_checked(HEAD_BYTES + 1) else { anyhow::bail!("too short") };
    match head[HEAD_BYTES] {
        TYPE_SYN => return read_digest(&mut rest).map(drop),
        TYPE_SYN_ACK => drop(read_digest(&mut rest)?),
        TYPE_ACK => {}
        _ => return Ok(()),
    }
    check_changes(&expand(rest)?, me, own_version)
}

/// Returns whether a message is the last of an exchange and has no changes, so that its receiver would do nothing.
pub(super) fn is_empty_ack(message: &[u8]) -> bool {
    message.get(HEAD_BYTES..) == Some(&[TYPE_ACK, BLOCK_END])
}

/// Returns a message without the unknown incarnations that are stale, or for which this node's digest has no room.
/// chitchat adds every incarnation that a digest lists to its own, and panics once that exceeds one message. The rest
/// of the message stays, because it has the heartbeats of the known members.
pub(super) fn limit_incarnations<'a>(message: &'a [u8], known: &Chitchat) -> anyhow::Result<Cow<'a, [u8]>> {
    let Some((head @ [.., TYPE_SYN | TYPE_SYN_ACK], mut rest)) = message.split_at_checked(HEAD_BYTES + 1)
    else {
        return Ok(Cow::Borrowed(message));
    };
    let mut entries = read_digest(&mut rest)?;
    let is_known = |id: &ChitchatId| known.node_state(id).is_some();
    if entries.iter().all(|entry| is_known(&entry.id)) {
        return Ok(Cow::Borrowed(message));
    }
    // A digest begins with the number of its entries.
    let mut room = DIGEST_BYTES_LIMIT.saturating_sub(size_of::<u16>() + digest_bytes(known));
    let mut take_room = |bytes| room.checked_sub(bytes).inspect(|left| room = *left).is_some();
    entries.retain(|entry| {
        is_known(&entry.id) || (entry.heartbeat != NO_HEARTBEAT && take_room(entry.encoded.len()))
    });
    let mut limited = head.to_vec();
    u16::try_from(entries.len())?.serialize(&mut limited);
    entries.iter().for_each(|entry| limited.extend_from_slice(entry.encoded));
    limited.extend_from_slice(rest);
    Ok(Cow::Owned(limited))
}

/// Returns an outgoing message without the heartbeats of the stale incarnations, or `None` if it needs no change.
pub(super) fn mark_stale(message: &[u8], stale: &StaleIncarnations) -> Option<Vec<u8>> {
    let (head, mut rest) = message.split_at_checked(HEAD_BYTES + 1)?;
    if !matches!(head, [.., TYPE_SYN | TYPE_SYN_ACK]) || !stale.has_any() {
        return None;
    }
    let mut marked = message.to_vec();
    let mut offset = head.len() + size_of::<u16>();
    for entry in read_digest(&mut rest).ok()? {
        if stale.contains(&entry.id, entry.heartbeat) {
            let at = offset + entry.id.serialized_len();
            marked[at..at + size_of::<u64>()].copy_from_slice(&NO_HEARTBEAT.to_le_bytes());
        }
        offset += entry.encoded.len();
    }
    Some(marked)
}

struct DigestEntry<'a> {
    id: ChitchatId,
    heartbeat: u64,
    encoded: &'a [u8],
}

fn read_digest<'a>(rest: &mut &'a [u8]) -> anyhow::Result<Vec<DigestEntry<'a>>> {
    let length = rest.len();
    let mut entries = Vec::new();
    for _ in 0..u16::deserialize(rest)? {
        let entry = *rest;
        let id = ChitchatId::deserialize(rest)?;
        let heartbeat = u64::deserialize(rest)?;
        for _version in 0..2 {
            u64::deserialize(rest)?;
        }
        anyhow::ensure!(length - rest.len() <= DIGEST_BYTES_LIMIT, "it lists too many node incarnations");
        entries.push(DigestEntry { id, heartbeat, encoded: &entry[..entry.len() - rest.len()] });
    }
    Ok(entries)
}

/// Decompresses the blocks that hold the sender's changes.
fn expand(mut blocks: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut changes = Vec::new();
    for _ in 0..BLOCKS_LIMIT {
        let kind = u8::deserialize(&mut blocks)?;
        if kind == BLOCK_END {
            return Ok(changes);
        }
        let length = usize::from(u16::deserialize(&mut blocks)?);
        let Some((block, rest)) = blocks.split_at_checked(length) else {
            anyhow::bail!("a block is truncated")
        };
        match kind {
            BLOCK_COMPRESSED => changes.extend(zstd::bulk::decompress(block, BLOCK_BYTES_LIMIT)?),
            _ => changes.extend_from_slice(block),
        }
        blocks = rest;
    }
    anyhow::bail!("more than {BLOCKS_LIMIT} blocks")
}

/// Checks that each node's versions do not decrease, and that none of `me` is above `own_version`. Older ones are
/// legitimate, and chitchat ignores them: the reply to a delayed digest repeats what this node has published since.
fn check_changes(mut changes: &[u8], me: &ChitchatId, own_version: u64) -> anyhow::Result<()> {
    let changes = &mut changes;
    let mut latest = 0;
    let mut is_own = false;
    while !changes.is_empty() {
        let version = match u8::deserialize(changes)? {
            CHANGE_NODE => {
                is_own = ChitchatId::deserialize(changes)? == *me;
                let collected = u64::deserialize(changes)?;
                anyhow::ensure!(!is_own || collected <= own_version, "it would reset this node's own state");
                let _from = u64::deserialize(changes)?;
                latest = 0;
                continue;
            }
            CHANGE_KEY_VALUE => {
                let _name = String::deserialize(changes)?;
                let _value = String::deserialize(changes)?;
                let version = u64::deserialize(changes)?;
                let _is_removed = u8::deserialize(changes)?;
                version
            }
            _ => u64::deserialize(changes)?,
        };
        anyhow::ensure!(
            (latest..VERSION_LIMIT).contains(&version),
            "version {version} is invalid after version {latest}"
        );
        anyhow::ensure!(!is_own || version <= own_version, "it is ahead of this node's own state");
        latest = version;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn id(name: &str) -> ChitchatId {
        ChitchatId::new(name.to_owned(), 7, SocketAddr::from(([10, 0, 0, 1], 1)))
    }

    /// Returns an ACK message that contains `blocks`.
    fn ack(blocks: &[Vec<u8>]) -> Vec<u8> {
        let mut message = vec![0x53, 0xB0, 0, TYPE_ACK];
        for block in blocks {
            message.push(2);
            u16::try_from(block.len()).expect("a short one").serialize(&mut message);
            message.extend(block);
        }
        message.push(BLOCK_END);
        message
    }

    /// Encodes facts of node `of` with the given versions, optionally followed by its highest version.
    fn changes(of: &str, versions: &[u64], highest: Option<u64>) -> Vec<u8> {
        let mut changes = vec![CHANGE_NODE];
        id(of).serialize(&mut changes);
        (0..2).for_each(|_| 0_u64.serialize(&mut changes));
        for version in versions {
            changes.push(CHANGE_KEY_VALUE);
            (0..2).for_each(|_| "x".to_owned().serialize(&mut changes));
            version.serialize(&mut changes);
            changes.push(0);
        }
        if let Some(highest) = highest {
            changes.push(2);
            highest.serialize(&mut changes);
        }
        changes
    }

    #[test]
    fn messages_that_would_expand_without_bound_are_refused() {
        let blocks = |blocks: usize| ack(&vec![Vec::new(); blocks]);
        assert!(check(&blocks(0), &id("me"), 0).is_ok());
        assert!(check(&blocks(BLOCKS_LIMIT - 1), &id("me"), 0).is_ok());
        assert!(check(&blocks(BLOCKS_LIMIT), &id("me"), 0).is_err());
        assert!(check(&blocks(5000), &id("me"), 0).is_err());
        assert!(check(&blocks(3)[..9], &id("me"), 0).is_err());
        assert!(check(&[], &id("me"), 0).is_err());
        let bomb = zstd::bulk::compress(&vec![0; 10 * BLOCK_BYTES_LIMIT], 3).expect("it compresses");
        let mut message = ack(&[bomb]);
        message[4] = BLOCK_COMPRESSED;
        assert!(check(&message, &id("me"), 0).is_err());
    }

    #[test]
    fn versions_that_would_crash_gossip_are_refused() {
        let is_taken = |of: &str, versions: &[u64], highest| {
            check(&ack(&[changes(of, versions, highest)]), &id("me"), 0).is_ok()
        };
        assert!(is_taken("other", &[1, 2, 9], None) && is_taken("other", &[], Some(7)));
        assert!(!is_taken("other", &[5], Some(4)), "below what it follows");
        assert!(!is_taken("other", &[u64::MAX], None) && !is_taken("other", &[], Some(u64::MAX)));
        assert!(!is_taken("me", &[1], None));
    }

    #[test]
    fn own_state_may_be_repeated_but_not_changed() {
        let is_taken = |blocks: &[Vec<u8>]| check(&ack(blocks), &id("me"), 3).is_ok();
        assert!(is_taken(&[changes("me", &[2, 3], None), changes("other", &[9], None)]));
        assert!(!is_taken(&[changes("me", &[3, 4], None)]));
        assert!(!is_taken(&[changes("me", &[], Some(4))]));
        let mut reset = vec![CHANGE_NODE];
        id("me").serialize(&mut reset);
        4_u64.serialize(&mut reset);
        0_u64.serialize(&mut reset);
        assert!(!is_taken(&[reset]));
    }
}
