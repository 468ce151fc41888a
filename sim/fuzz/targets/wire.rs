//! Decodes what a peer can send. The first byte of the input selects the kind of message.

#![no_main]

use std::sync::LazyLock;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use rumour::fuzzing::{self, MESSAGES, Recode, recode};
use rumour_crdt::reconcile::{Initiator, Replica, Responder, Step};
use rumour_crdt::{Cell, DigestKey, Entry};
use rumour_fuzz::{check_entries, expand, split};
use rumour_transport::{FrameError, NodeId, PeerInfo, codec};
use tokio::runtime::{Builder, Runtime};

// These modules are private to the transport. They import its public types from `error` and `id`.
#[path = "../../../transport/src"]
#[expect(dead_code, reason = "the rest of the transport is left out")]
mod transport {
    pub(crate) mod frame;
    pub(crate) mod hello;
}
mod error {
    pub(crate) use super::FrameError;
}
mod id {
    pub(crate) use super::NodeId;
}

use transport::{frame, hello};

/// Separates the messages of an exchange.
const SEPARATOR: u8 = 0xAA;
const SLOTS: [u16; 4] = [0, 1, 9, 16_383];

const CHECKS: [fn(&[u8]); 10] = [
    frames,
    |body| round_trip(recode::<hello::Hello>, body),
    |body| round_trip(recode::<hello::Reply>, body),
    |body| round_trip(fuzzing::recode_lock_state, body),
    |stored| drop(fuzzing::typed_value(stored)),
    entries,
    batch,
    gossip,
    reconciliation_request,
    reconciliation_replies,
];

fuzz_target!(|input: &[u8]| {
    let Some((&kind, body)) = input.split_first() else { return };
    let body = &expand(body, b"<bitmap>", &[1; 256]);
    let kind = usize::from(kind) % (CHECKS.len() + MESSAGES.len());
    match CHECKS.get(kind) {
        Some(check) => check(body),
        None => round_trip(MESSAGES[kind - CHECKS.len()], body),
    }
});

/// A value has several encodings, so only the encoder's own output must come back unchanged.
fn round_trip(recode: Recode, body: &[u8]) {
    if let Some(encoded) = recode(body) {
        assert_eq!(recode(&encoded), Some(encoded));
    }
}

fn frames(stream: &[u8]) {
    let read = |pieces: &[&[u8]]| {
        let (mut buffer, mut encoded) = (frame::FrameBuffer::new(frame::MAX_BODY_BYTES), Vec::new());
        let end = pieces.iter().try_for_each(|piece| {
            buffer.push(piece);
            while let Some(frame) = buffer.next()? {
                encoded.extend(frame::header(frame.kind, frame.body.len())?);
                encoded.extend_from_slice(&frame.body);
            }
            Ok(())
        });
        (encoded, end.and_then(|()| buffer.end()))
    };
    let (encoded, end) = read(&[stream]);
    assert!(stream.starts_with(&encoded) && end.is_ok() == (encoded == stream));
    assert_eq!(read(&split(stream)), (encoded, end));
}

fn entries(mut bytes: &[u8]) {
    check_entries(&Vec::<Entry>::from_iter(std::iter::from_fn(|| codec::decode_next(&mut bytes).ok())));
}

/// A batch in one frame and a batch in several have separate decoders, which must agree.
fn batch(body: &[u8]) {
    let (clock, length) = (0_u64, body.len() as u64);
    let trailer = [clock.to_le_bytes(), length.to_le_bytes()].concat();
    assert_eq!(fuzzing::batch(&split(body), &trailer), fuzzing::batch(&[], body));
}

/// Passes each message to gossip as it is, and also as the changes in an otherwise valid message.
fn gossip(messages: &[u8]) {
    const ACK_WITH_PLAIN_BLOCK: &[u8] = b"\x53\xB0\x00\x02\x02";
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());
    let messages = messages.split(|byte| *byte == SEPARATOR).flat_map(|message| {
        let wrapped = [ACK_WITH_PLAIN_BLOCK, &(message.len() as u16).to_le_bytes(), message, &[0]].concat();
        [Bytes::copy_from_slice(message), wrapped.into()]
    });
    let me = PeerInfo { node: "a".parse().unwrap(), incarnation: 0, started_ms: 0, addr: ([0; 4], 0).into() };
    RUNTIME.block_on(fuzzing::gossip(&me, messages.collect())).unwrap();
}

/// A replica with a few keys in every slot.
struct FewKeys;

impl Replica for FewKeys {
    fn cells(&self, slots: &[u16]) -> Vec<Cell> {
        let key = DigestKey::new(&[7; 32]);
        let cell = |slot: &u16| {
            let mut cell = Cell::default();
            self.scan(*slot, |hash, version| cell.insert(&key, hash, version));
            cell
        };
        slots.iter().map(cell).collect()
    }

    fn scan(&self, slot: u16, mut visit: impl FnMut(u64, u64)) {
        (0..8).for_each(|number| visit(number << 32 | u64::from(slot), 1));
    }
}

fn reconciliation_request(request: &[u8]) {
    if let Ok(mut responder) = Responder::new(&SLOTS, request) {
        while responder.step(&FewKeys).is_none() {}
    }
}

fn reconciliation_replies(replies: &[u8]) {
    let mut replies = replies.split(|byte| *byte == SEPARATOR);
    let mut initiator = Initiator::new(SLOTS.to_vec(), 0);
    loop {
        match initiator.step(&FewKeys) {
            Step::Working | Step::Found(_) => {}
            Step::Ask(request) => {
                assert!(Responder::new(&SLOTS, &request).is_ok());
                let Some(reply) = replies.next() else { return };
                let _ = initiator.answer(reply);
            }
            Step::Done => return,
        }
    }
}
