use proptest::prelude::*;
use rumour_crdt::{Minter, Stamp};

use super::*;
use crate::protocols::replication::messages::Batch;
use crate::protocols::replication::reassembly::{Incoming, JoinError, PIECES_LIMIT, Reassembler};
use crate::replica::outbox::FrameEnd;

fn batch(values: &[Vec<u8>]) -> Batch {
    let mut minter = Minter::new(ActorId::new(1));
    let mut entry = |value: &Vec<u8>| {
        let stamp = minter.mint(1_000, None);
        (Bytes::from(value.clone()), Entry::value(value.clone().into(), None, stamp, None))
    };
    let entries = values.iter().map(&mut entry).collect();
    Batch { number: 7, clock: Hlc::from_parts(1_000, 0), flushed: Stamp::ZERO, entries }
}

fn outgoing(batch: &Batch) -> Outgoing {
    let Batch { number, clock, flushed, entries } = batch.clone();
    let writer = ActorId::new(1);
    // Every second item is a record of the log.
    let item = |(at, (key, entry)): (usize, (Bytes, Entry))| match at % 2 {
        0 => Item::Entry(key, Arc::new(entry)),
        _ => {
            let mut bytes = Vec::new();
            LogRecord::of_entry(&key, &entry, writer, &mut Vec::new()).unwrap().put(&mut bytes);
            Item::Logged(bytes.into())
        }
    };
    let header = LogHeader::new(FrameEnd { end: number, ..FrameEnd::default() }, clock, flushed, clock, 0);
    Outgoing { header, writer, items: entries.into_iter().enumerate().map(item).collect(), bytes: 0 }
}

fn later() -> Hlc {
    Hlc::from_parts(2_000, 3)
}

fn whole(mut incoming: Incoming) -> Result<Batch, JoinError> {
    let mut entries = Vec::new();
    if incoming.records().is_some() {
        entries = incoming.peek()?.into_owned();
    }
    while incoming.records().is_none() && !incoming.is_empty() {
        incoming.take(3, &mut entries)?;
    }
    let Incoming { number, clock, flushed, .. } = incoming;
    Ok(Batch { number, clock, flushed, entries })
}

/// Splits and reassembles a batch. Returns the result with the number of frames.
fn carry(joiner: &mut Reassembler, batch: &Batch, piece_bytes: usize) -> Result<(Batch, usize), JoinError> {
    let mut cut = Cut::new(&outgoing(batch), piece_bytes, TRANSFER_BYTES_LIMIT)?;
    let mut frames = 0;
    while let Some(piece) = cut.next(later) {
        frames += 1;
        match piece {
            Piece::Part(piece) => joiner.part(piece)?,
            Piece::Last(piece) => return Ok((whole(joiner.last(piece)?)?, frames)),
        }
    }
    panic!("a batch has an end");
}

proptest! {
    #[test]
    fn a_batch_survives_pieces_of_any_length(
        values in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..80), 0..8),
        piece_bytes in 1_usize..600,
    ) {
        let (sent, mut joiner) = (batch(&values), Reassembler::default());
        let bytes = codec::encode(&sent).unwrap().len();
        // Run twice to check that the first batch leaves no state behind.
        for _ in 0..2 {
            let (arrived, frames) = carry(&mut joiner, &sent, piece_bytes).unwrap();
            prop_assert_eq!(frames, bytes.div_ceil(piece_bytes));
            let clock = if frames > 1 { later() } else { sent.clock };
            prop_assert_eq!(&arrived, &Batch { clock, ..sent.clone() });
        }
    }

    #[test]
    fn log_frame_has_the_entries_of_the_batch_and_survives_no_truncation(
        values in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..8),
        (at, flip) in (any::<prop::sample::Index>(), 1_u8..),
    ) {
        let sent = batch(&values);
        let body = outgoing(&sent).to_log_frame(PIECE_BYTES_LIMIT).unwrap();
        let decode = |body: Bytes| whole(Incoming::of_log(body, ActorId::new(1))?);
        let mut peeked = Incoming::of_log(body.clone(), ActorId::new(1)).unwrap();
        prop_assert_eq!(&peeked.peek().unwrap().into_owned(), &sent.entries);
        prop_assert!(peeked.records().is_some());
        prop_assert_eq!(decode(body.clone()), Ok(sent));
        prop_assert!(decode(body.slice(..body.len() - 1)).is_err());
        let mut corrupt = body.to_vec();
        corrupt[at.index(body.len())] ^= flip;
        let _ = decode(corrupt.into());
    }

    #[test]
    fn batch_with_missing_part_is_rejected(piece_bytes in 1_usize..40, missing in any::<prop::sample::Index>()) {
        let mut cut = Cut::new(&outgoing(&batch(&[vec![b'v'; 100]])), piece_bytes, TRANSFER_BYTES_LIMIT).unwrap();
        let missing = missing.index(cut.pieces.len() - 1);
        let mut joiner = Reassembler::default();
        for turn in 0.. {
            match cut.next(later) {
                Some(Piece::Part(_)) if turn == missing => {}
                Some(Piece::Part(piece)) => joiner.part(piece).unwrap(),
                Some(Piece::Last(piece)) => {
                    prop_assert_eq!(joiner.last(piece).err(), Some(JoinError::Incomplete));
                    break;
                }
                None => panic!("a batch has an end"),
            }
        }
    }
}

#[test]
fn small_batch_is_sent_as_one_plain_frame() {
    let sent = batch(&[vec![1; 1000]]);
    let mut cut = Cut::new(&outgoing(&sent), PIECE_BYTES_LIMIT, TRANSFER_BYTES_LIMIT).unwrap();
    assert!(!cut.is_fragmented());
    assert_eq!(cut.next(later), Some(Piece::Last(codec::encode(&sent).unwrap())));
    assert_eq!(cut.next(later), None);
}

#[test]
fn frame_is_as_old_as_its_first_entry_once_that_is_known() {
    let sent = Batch { clock: later(), ..batch(&[vec![1], vec![2]]) };
    let written = sent.entries[0].1.newest().time;
    let body = outgoing(&sent).to_log_frame(PIECE_BYTES_LIMIT).unwrap();
    assert_eq!(Incoming::of_log(body, ActorId::new(1)).unwrap().written(), written);
    let mut incoming = Reassembler::default().last(codec::encode(&sent).unwrap()).unwrap();
    assert_eq!(incoming.written(), later());
    assert_eq!(incoming.peek().unwrap().len(), 2);
    assert_eq!(incoming.written(), written);
    incoming.take(2, &mut Vec::new()).unwrap();
    assert_eq!(incoming.written(), Hlc::ZERO);
}

#[test]
fn parts_beyond_the_limit_are_refused() {
    let mut joiner = Reassembler::default();
    // Cloning one buffer uses no additional memory.
    let piece = Bytes::from(vec![0; PIECE_BYTES_LIMIT]);
    for _ in 0..TRANSFER_BYTES_LIMIT / PIECE_BYTES_LIMIT {
        assert_eq!(joiner.part(piece.clone()), Ok(()));
    }
    assert_eq!(joiner.part(Bytes::from_static(b"x")), Err(JoinError::TooLong));
    let mut joiner = Reassembler::default();
    for _ in 0..PIECES_LIMIT {
        assert_eq!(joiner.part(Bytes::new()), Ok(()));
    }
    assert_eq!(joiner.part(Bytes::new()), Err(JoinError::TooLong));
}

#[test]
fn a_last_piece_that_is_too_short_is_refused() {
    let mut joiner = Reassembler::default();
    joiner.part(Bytes::from_static(b"part")).unwrap();
    assert_eq!(joiner.last(Bytes::from_static(b"short")).err(), Some(JoinError::Incomplete));
}

#[test]
fn large_batch_is_joined_without_keeping_its_receive_buffers() {
    let sent = batch(&[b"abc".repeat(LARGE_BYTES / 3)]);
    let mut cut = Cut::new(&outgoing(&sent), PIECE_BYTES_LIMIT, TRANSFER_BYTES_LIMIT).unwrap();
    let mut joiner = Reassembler::default();
    let last = loop {
        match cut.next(later).unwrap() {
            Piece::Part(piece) => {
                joiner.compact_part(piece.clone()).unwrap();
                assert_eq!(piece.is_unique(), joiner.bytes() > LARGE_BYTES);
            }
            Piece::Last(piece) => break piece,
        }
    };
    assert_eq!(whole(joiner.last(last).unwrap()).unwrap().entries, sent.entries);
}
