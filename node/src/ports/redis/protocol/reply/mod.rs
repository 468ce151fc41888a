//! The reply encoder, which writes RESP2 or RESP3 into a reused buffer.
//!
//! Types that RESP2 lacks are encoded as Redis does: maps and sets as arrays, and verbatim text as a bulk
//! string.

use std::fmt::NumBuffer;

use bytes::{BufMut, BytesMut};

use super::command_error::{CommandError, CommandResult};
use super::number::format_f64;
use super::protocol_error::BULK_BYTES_LIMIT;

/// The maximum length of the reply to one command, in bytes. Only reads of very many or very large values can
/// reach it. The first string over `BULK_BYTES_LIMIT` does not count, so that every stored value can be read.
pub(crate) const REPLY_BYTES_LIMIT: usize = 64 * 1024 * 1024;
/// The length of the shortest reply, the null of RESP3.
const SHORTEST_REPLY: usize = b"_\r\n".len();

/// The protocol version that a client has chosen with `HELLO`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

impl Protocol {
    pub(crate) fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// The reply to one command while it is being written.
#[derive(Debug)]
pub(crate) struct Reply<'a> {
    out: &'a mut BytesMut,
    start: usize,
    protocol: Protocol,
    limit: usize,
    /// Whether the next string over `BULK_BYTES_LIMIT` is exempt from the limit.
    has_exemption: bool,
    overflowed: bool,
}

impl<'a> Reply<'a> {
    pub(crate) fn new(out: &'a mut BytesMut, protocol: Protocol) -> Self {
        let start = out.len();
        Self { out, start, protocol, limit: REPLY_BYTES_LIMIT, has_exemption: true, overflowed: false }
    }

    /// Limits the reply to `room` bytes. More room than `REPLY_BYTES_LIMIT` changes nothing.
    pub(crate) fn within(self, room: usize) -> Self {
        Self { limit: self.limit.min(room), has_exemption: room > REPLY_BYTES_LIMIT, ..self }
    }

    /// Lowers the limit of a reply that has not begun.
    pub(crate) fn limit_to(&mut self, room: usize) {
        self.limit = self.limit.min(room);
        self.has_exemption = false;
    }

    /// Returns the number of bytes that this reply may still take.
    pub(crate) fn room(&self) -> usize {
        self.limit.saturating_sub(self.out.len() - self.start)
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns the length of the buffer, including earlier replies.
    pub(crate) fn position(&self) -> usize {
        self.out.len()
    }

    /// Writes a whole reply that another node has encoded.
    pub(crate) fn written(&mut self, reply: &[u8]) {
        self.out.put_slice(reply);
    }

    /// Uses another version of the protocol for this reply.
    pub(crate) fn in_protocol(self, protocol: Protocol) -> Self {
        Self { protocol, ..self }
    }

    /// Switches the protocol version from now on, for the reply to `HELLO`.
    pub(crate) fn switch_to(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// Starts the reply to one command of a transaction, as an element of this reply. It may use the
    /// remaining bytes of the limit.
    pub(crate) fn nested(&mut self) -> Reply<'_> {
        let start = self.out.len();
        let limit = self.limit.saturating_sub(start - self.start);
        let has_exemption = self.has_exemption && limit > 0;
        Reply { out: self.out, start, protocol: self.protocol, limit, has_exemption, overflowed: false }
    }

    /// Writes a complete reply with `write`. On failure, replaces the reply with an error and returns the
    /// error text.
    #[inline]
    pub(crate) fn complete(mut self, write: impl FnOnce(&mut Self) -> CommandResult) -> Option<String> {
        let result = write(&mut self).and_then(|()| {
            if self.overflowed() {
                Err(CommandError::ReplyTooLong { limit: REPLY_BYTES_LIMIT })
            } else {
                Ok(())
            }
        });
        let error = result.err()?.to_string();
        self.restart();
        self.error(&error);
        Some(error)
    }

    /// Discards everything written for this reply.
    pub(crate) fn restart(&mut self) {
        self.out.truncate(self.start);
        self.overflowed = false;
    }

    /// Returns whether the reply has exceeded its limit. It is then incomplete and must be discarded.
    pub(crate) fn overflowed(&self) -> bool {
        self.overflowed
    }

    pub(crate) fn ok(&mut self) {
        self.out.put_slice(b"+OK\r\n");
    }

    /// Writes a simple string. The text must not contain a line end.
    pub(crate) fn simple(&mut self, text: &str) {
        self.out.put_u8(b'+');
        self.out.put_slice(text.as_bytes());
        self.end_line();
    }

    /// Writes an error, given as a code, a space and a message. Line ends become spaces, because the text may
    /// quote client input.
    pub(crate) fn error(&mut self, text: &str) {
        self.out.put_u8(b'-');
        for byte in text.bytes() {
            self.out.put_u8(if matches!(byte, b'\r' | b'\n') { b' ' } else { byte });
        }
        self.end_line();
    }

    pub(crate) fn integer(&mut self, value: i64) {
        self.header(b':', value);
    }

    /// Writes a count as an integer, saturating at `i64::MAX`.
    pub(crate) fn count(&mut self, value: usize) {
        self.integer(i64::try_from(value).unwrap_or(i64::MAX));
    }

    /// Writes an integer, saturating at `i64::MAX`.
    pub(crate) fn unsigned(&mut self, value: u64) {
        self.integer(i64::try_from(value).unwrap_or(i64::MAX));
    }

    pub(crate) fn double(&mut self, value: f64) {
        let digits = format_f64(value);
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits),
            Protocol::Resp3 => {
                self.out.put_u8(b',');
                self.out.put_slice(digits.as_bytes());
                self.end_line();
            }
        }
    }

    /// Writes a double, or null for `None`.
    pub(crate) fn double_or_null(&mut self, value: Option<f64>) {
        match value {
            Some(value) => self.double(value),
            None => self.null(),
        }
    }

    pub(crate) fn bulk(&mut self, value: impl AsRef<[u8]>) {
        self.string(b'$', b"", value.as_ref());
    }

    /// Writes an array of bulk strings.
    pub(crate) fn bulk_array(&mut self, values: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
        self.array(values.len());
        values.for_each(|value| self.bulk(value));
    }

    /// Writes a bulk string, or null for `None`.
    pub(crate) fn bulk_or_null(&mut self, value: Option<impl AsRef<[u8]>>) {
        match value {
            Some(value) => self.bulk(value),
            None => self.null(),
        }
    }

    pub(crate) fn null(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.out.put_slice(b"$-1\r\n"),
            Protocol::Resp3 => self.out.put_slice(b"_\r\n"),
        }
    }

    /// Writes the null that stands in for an array.
    pub(crate) fn null_array(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.out.put_slice(b"*-1\r\n"),
            Protocol::Resp3 => self.null(),
        }
    }

    /// Writes human-readable text as a verbatim string.
    pub(crate) fn verbatim(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => self.string(b'=', b"txt:", text.as_bytes()),
        }
    }

    /// Starts an array: `len` replies must follow.
    pub(crate) fn array(&mut self, len: usize) {
        self.items(b'*', len);
    }

    /// Starts an array of names, each with a value if `with_values`: `len` [`pair`](Self::pair)s must follow.
    /// In RESP2, names and values alternate in a flat array.
    pub(crate) fn pairs(&mut self, len: usize, with_values: bool) {
        let flat = with_values && self.protocol == Protocol::Resp2;
        self.items(b'*', if flat { len.saturating_mul(2) } else { len });
    }

    /// Starts one element of [`pairs`](Self::pairs).
    pub(crate) fn pair(&mut self, with_values: bool) {
        if with_values && self.protocol == Protocol::Resp3 {
            self.items(b'*', 2);
        }
    }

    /// Starts a map: `len` keys, each with its value, must follow.
    pub(crate) fn map(&mut self, len: usize) {
        match self.protocol {
            Protocol::Resp2 => self.items(b'*', len.saturating_mul(2)),
            Protocol::Resp3 => self.items(b'%', len),
        }
    }

    /// Writes the name of a map's field. Its value must follow.
    pub(crate) fn field(&mut self, name: &str) -> &mut Self {
        self.bulk(name);
        self
    }

    /// Writes fields whose values are bulk strings.
    pub(crate) fn text_fields<'n>(&mut self, fields: impl IntoIterator<Item = (&'n str, impl AsRef<[u8]>)>) {
        for (name, value) in fields {
            self.field(name).bulk(value);
        }
    }

    /// Starts an out-of-band push message: `len` elements must follow.
    pub(crate) fn push(&mut self, len: usize) {
        match self.protocol {
            Protocol::Resp2 => self.items(b'*', len),
            Protocol::Resp3 => self.items(b'>', len),
        }
    }

    /// Starts a set: `len` replies must follow.
    pub(crate) fn set(&mut self, len: usize) {
        match self.protocol {
            Protocol::Resp2 => self.items(b'*', len),
            Protocol::Resp3 => self.items(b'~', len),
        }
    }

    fn string(&mut self, kind: u8, prefix: &[u8], value: &[u8]) {
        let len = prefix.len() + value.len();
        if len > BULK_BYTES_LIMIT && std::mem::take(&mut self.has_exemption) {
            self.limit += len;
        }
        if self.overflowed || self.out.len() - self.start + len > self.limit {
            self.overflowed = true;
            return;
        }
        self.length(kind, len);
        if !prefix.is_empty() {
            self.out.put_slice(prefix);
        }
        self.out.put_slice(value);
        self.end_line();
    }

    /// Starts an aggregate of `len` elements. Overflows immediately if that many elements cannot fit in any
    /// reply.
    fn items(&mut self, kind: u8, len: usize) {
        self.overflowed |=
            len > REPLY_BYTES_LIMIT / SHORTEST_REPLY || self.out.len() - self.start > self.limit;
        if self.overflowed {
            // Commands write on, and their short elements must not pile up.
            self.out.truncate(self.start);
        }
        self.length(kind, len);
    }

    fn length(&mut self, kind: u8, len: usize) {
        self.header(kind, i64::try_from(len).unwrap_or(i64::MAX));
    }

    fn header(&mut self, kind: u8, value: i64) {
        let digit = |place: i64| b'0' + (value / place % 10) as u8;
        // Most numbers are short, and a copy of a known length needs no call of `memcpy`.
        match value {
            0..10 => self.out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
            100..1000 => self.out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
            _ => {
                self.out.put_u8(kind);
                self.out.put_slice(value.format_into(&mut NumBuffer::new()).as_bytes());
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        self.out.put_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests;
