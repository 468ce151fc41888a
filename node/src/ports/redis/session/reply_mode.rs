//! Which replies a client wants. All are written as usual, and the unwanted ones are dropped just before they would be
//! sent, so that no way of executing a request needs to know.

use bytes::{Buf, BytesMut};

use super::Session;
use crate::ports::redis::protocol::{Reply, try_split_reply};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    #[default]
    On,
    Off,
    SkipNext,
}

impl Session {
    /// Changes the mode, and replies with `status`. Both are deferred, so that the earlier replies are sent or dropped
    /// under the earlier mode.
    pub(crate) fn switch_replies(&mut self, mode: ReplyMode, status: Option<&'static str>) {
        self.defer(move |session, reply| {
            Box::pin(async move {
                session.reply_mode = mode;
                if let Some(status) = status {
                    reply.simple(status);
                }
                Ok(())
            })
        });
    }

    /// Answers a command with the pushes of `write`, which the client receives even if it has declined replies.
    pub(crate) fn answer_with_pushes(
        &mut self,
        reply: &mut Reply<'_>,
        write: impl FnOnce(&mut Self, &mut Reply<'_>),
    ) {
        if self.reply_mode == ReplyMode::Off {
            let mut pushes = std::mem::take(&mut self.kept_pushes);
            write(self, &mut Reply::new(&mut pushes, reply.protocol()));
            self.kept_pushes = pushes;
            return;
        }
        // `SKIP` applies to the first command of a batch, and this one has no reply to skip.
        if reply.position() == 0 && self.outgoing.first_missing_reply().is_none() {
            self.reply_mode = ReplyMode::On;
        }
        write(self, reply);
    }

    /// Removes the unwanted replies from `output`, which must hold only the answers to commands.
    #[inline]
    pub(crate) fn drop_unwanted_replies(&mut self, output: &mut BytesMut) {
        match self.reply_mode {
            ReplyMode::On => {}
            ReplyMode::Off => {
                output.clear();
                output.extend_from_slice(&std::mem::take(&mut self.kept_pushes));
            }
            ReplyMode::SkipNext => {
                if let Some(skipped) = try_split_reply(&mut &output[..]).map(<[u8]>::len) {
                    output.advance(skipped);
                    self.reply_mode = ReplyMode::On;
                }
            }
        }
    }
}
