//! Which replies a client wants. All are written as usual, and the unwanted ones are dropped just before they would be
//! sent, so that no way of executing a request needs to know.

use bytes::{Buf, BytesMut};

use super::Session;
use crate::redis::protocol::try_split_reply;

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

    /// Removes the unwanted replies from `output`, which must hold no pushed messages.
    #[inline]
    pub(crate) fn drop_unwanted_replies(&mut self, output: &mut BytesMut) {
        match self.reply_mode {
            ReplyMode::On => {}
            ReplyMode::Off => output.clear(),
            ReplyMode::SkipNext => {
                if let Some(skipped) = try_split_reply(&mut &output[..]).map(<[u8]>::len) {
                    output.advance(skipped);
                    self.reply_mode = ReplyMode::On;
                }
            }
        }
    }
}
