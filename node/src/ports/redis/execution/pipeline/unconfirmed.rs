//! The replies to writes that are confirmed together. An error replaces only those whose own keys have failed.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::BytesMut;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::Pipeline;
use crate::cluster::slot::slot_of;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::{Args, CommandError};
use crate::replica::error::CacheError;

#[derive(Debug)]
pub(super) struct UnconfirmedReply {
    /// The reply's place in the output. It is empty if the request is deferred or blocked.
    place: Range<usize>,
    /// The slots of the keys that the request names.
    slots: SmallVec<u16, 4>,
}

impl Pipeline {
    /// Records the `place` of a reply, if it must wait for a confirmation.
    #[inline]
    pub(super) fn note_unconfirmed(&mut self, request: Option<Args<'_>>, place: Range<usize>) {
        if self.executor.session.engine.is_unconfirmed() {
            let keys = request.and_then(|args| Some(COMMANDS.named(args)?.key_args(args)));
            let slots = keys.into_iter().flatten().map(slot_of).collect();
            self.unconfirmed.push(UnconfirmedReply { place, slots });
        }
    }

    /// Waits until enough owners have acknowledged the latest writes.
    pub(super) async fn confirm(&mut self, output: &mut BytesMut) {
        let began = Instant::now();
        let errors = self.executor.session.engine.confirm_by_slot().await;
        if !errors.is_empty() {
            self.note_failed_wait(began);
            self.replace_failed(&errors, output);
        }
        self.unconfirmed.clear();
        if self.fetched.followers == 0 {
            self.fetched.pins = None;
        }
    }

    #[cold]
    fn replace_failed(&mut self, errors: &BTreeMap<u16, CacheError>, output: &mut BytesMut) {
        let replies = std::mem::take(&mut self.unconfirmed);
        // A transaction or a script writes keys that its request does not name.
        let is_named = |slot| replies.iter().any(|reply| reply.slots.contains(slot));
        let unnamed = errors.iter().find(|(slot, _)| !is_named(*slot)).map(|(_, error)| error);

        let before = output.split();
        let mut copied = 0;
        for (index, UnconfirmedReply { place, slots }) in replies.iter().enumerate() {
            let Some(error) = slots.iter().find_map(|slot| errors.get(slot)).or(unnamed) else { continue };
            let error = CommandError::from(error.clone()).to_string();
            output.extend_from_slice(before.get(copied..place.start).unwrap_or_default());
            self.executor.reply_error(&error, output);
            copied = place.end;
            self.executor.session.outgoing.truncate_output(place.start);
            self.spans.fail(place.start, &error);
            if index + 1 == replies.len() {
                // The error also replaces what the latest request has yet to reply.
                self.executor.session.deferred = None;
                self.end_blocking();
            }
        }
        output.extend_from_slice(before.get(copied..).unwrap_or_default());
    }
}
