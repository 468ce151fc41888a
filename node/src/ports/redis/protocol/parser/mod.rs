//! The request parser: arrays of bulk strings, and inline commands.
//!
//! It works in place: arguments are spans of the read buffer, and nothing is copied or allocated per argument.
//! When more bytes of a request arrive, the parser continues where it stopped. It accepts what Redis accepts, with lower limits.
//!
//! The parser is hand-written because the server's speed depends on it. With pipelines of 16 `SET`s, the
//! server reaches 2.7 times the throughput of Redis, compared with 1.5 times when using the `redis-protocol`
//! crate. The tests compare the parser with that crate.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BytesMut};

use super::args::{Args, Span};
use super::buffer_budget::{BufferBudget, BufferShare, UNCOUNTED_BYTES};
use super::inline;
use super::number::parse_i64;
use super::protocol_error::{
    ARGUMENTS_LIMIT, BULK_BYTES_LIMIT, LINE_BYTES_LIMIT, ProtocolError, REQUEST_BYTES_LIMIT,
};
use crate::replica::store::PREFETCH_LIMIT;

/// Limits for a client that has not authenticated.
const UNAUTHENTICATED_ARGUMENTS_LIMIT: usize = 10;
const UNAUTHENTICATED_BULK_BYTES_LIMIT: usize = 16 * 1024;

/// The maximum number of requests that are read ahead. The engine prefetches their keys together.
const READ_AHEAD_LIMIT: usize = PREFETCH_LIMIT;
/// The maximum span capacity that is kept between requests.
const SPAN_CAPACITY_MAX: usize = 1024;

/// The maximum length in bytes of a bulk string that is skipped. A longer one is a protocol error.
const SKIPPED_BYTES_LIMIT: usize = 512 * 1024 * 1024;

/// A whole request that was read ahead.
#[derive(Debug)]
struct Request {
    /// The request's byte range in the buffer.
    bytes: Range<usize>,
    /// The range of spans that are its arguments.
    spans: Range<usize>,
}

/// Splits a connection's byte stream into requests.
///
/// Call [`next`](Self::next) until it returns `None`, then [`discard`](Self::discard), then append to the
/// buffer. After most errors the connection must be closed.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// The requests that were read ahead, in reverse order.
    ahead: Vec<Request>,
    /// The error to return after the requests in `ahead`.
    failed: Option<ProtocolError>,
    /// The offset of the current request in the buffer.
    base: usize,
    /// The offset of the next byte to parse, relative to `base`.
    at: usize,
    /// The number of bytes after `at` that are known to contain no line end.
    searched: usize,
    /// The number of bulk strings still expected in the current array. Zero between requests.
    remaining: usize,
    /// The length of the current bulk string, once its header is parsed.
    bulk: Option<usize>,
    /// The index in `spans` of the current request's first argument.
    first: usize,
    spans: Vec<Span>,
    /// While a request is being skipped, the remaining bytes of the current bulk string.
    passing: Option<usize>,
    /// The share of the buffer budget used by a long request.
    share: BufferShare,
    /// The maximum length of an argument. The default has no size limits, for requests that a peer has accepted.
    bulk_bytes_limit: Option<usize>,
}

impl Parser {
    pub(crate) fn new(budget: &Arc<BufferBudget>) -> Self {
        Self { share: BufferShare::of(budget), ..Self::default() }.with_bulk_limit(BULK_BYTES_LIMIT)
    }

    pub(crate) fn with_bulk_limit(self, bytes: usize) -> Self {
        Self { bulk_bytes_limit: Some(bytes), ..self }
    }

    /// Frees the memory for parsed requests, unless some are unfinished.
    pub(crate) fn shrink(&mut self) {
        if self.ahead.is_empty() && self.remaining == 0 {
            self.ahead = Vec::new();
            self.spans = Vec::new();
            self.first = 0;
        }
    }

    /// Returns the number of bytes of the current bulk string that have not arrived yet.
    pub(crate) fn lacks(&self, buffer: &[u8]) -> usize {
        self.bulk.map_or(0, |length| (self.at + length + 2).saturating_sub(buffer.len()))
    }

    /// Returns the next complete request in the buffer. Limits are lower for clients that are not
    /// `authenticated`.
    #[inline(always)]
    pub(crate) fn next<'a>(
        &'a mut self,
        buffer: &'a mut [u8],
        authenticated: bool,
    ) -> Result<Option<Args<'a>>, ProtocolError> {
        self.look_ahead(buffer, authenticated);
        if let Some(request) = self.ahead.pop() {
            return Ok(Some(self.args(buffer, &request)));
        }
        let failed = self.failed;
        self.failed = failed.filter(|error| !error.is_skipped());
        failed.map_or(Ok(None), Err)
    }

    /// Parses the next requests ahead, if all earlier ones were consumed. Returns the number parsed. For
    /// `authenticated`, see [`next`](Self::next).
    #[inline(always)]
    pub(crate) fn look_ahead(&mut self, buffer: &mut [u8], authenticated: bool) -> usize {
        if self.has_ahead() || self.failed.is_some() { 0 } else { self.read_ahead(buffer, authenticated) }
    }

    /// Returns whether some requests were read ahead and not consumed yet.
    #[inline(always)]
    pub(crate) fn has_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    #[inline(never)]
    fn read_ahead(&mut self, buffer: &mut [u8], authenticated: bool) -> usize {
        self.spans.drain(..self.first);
        self.first = 0;
        // The first request of a client may authenticate it, which changes the limits for the next one.
        let limit = if authenticated { READ_AHEAD_LIMIT } else { 1 };
        while self.ahead.len() < limit {
            match self.read(buffer, authenticated) {
                Ok(Some(request)) => self.ahead.push(request),
                Ok(None) => break,
                Err(error) => {
                    self.failed = Some(error);
                    break;
                }
            }
        }
        self.ahead.reverse();
        self.ahead.len()
    }

    /// Returns the requests that were read ahead and not consumed yet.
    pub(crate) fn ahead<'a>(&'a self, buffer: &'a [u8]) -> impl Iterator<Item = Args<'a>> {
        self.ahead.iter().rev().map(|request| self.args(buffer, request))
    }

    fn args<'a>(&'a self, buffer: &'a [u8], request: &Request) -> Args<'a> {
        Args::new(&buffer[request.bytes.clone()], &self.spans[request.spans.clone()])
    }

    fn read(&mut self, buffer: &mut [u8], authenticated: bool) -> Result<Option<Request>, ProtocolError> {
        if self.passing.is_some() && !self.pass(buffer)? {
            return Ok(None);
        }
        if self.remaining == 0 && authenticated {
            match self.short_request(buffer.get(self.base..).unwrap_or_default()) {
                Some(()) => return Ok(self.finish()),
                None => self.spans.truncate(self.first),
            }
        }
        while self.remaining == 0 {
            let start = self.base;
            match buffer.get(start) {
                None => return Ok(None),
                Some(b'*') => {
                    if !self.array_length(&buffer[start..], authenticated)? {
                        return Ok(None);
                    }
                    if self.remaining == 0 {
                        // An empty array is no request, and gets no reply.
                        self.finish();
                    }
                }
                Some(_) => {
                    if !self.inline(&mut buffer[start..])? {
                        return Ok(None);
                    }
                    if let Some(request) = self.finish() {
                        return Ok(Some(request));
                    }
                }
            }
        }
        let start = self.base;
        while self.remaining > 0 {
            if !self.bulk_string(&buffer[start..], authenticated)? {
                return Ok(None);
            }
        }
        Ok(self.finish())
    }

    /// Parses an array that has arrived completely and is far below all limits, as nearly all are. It is faster
    /// because it keeps no state from which to continue. On `None`, it may have added spans.
    #[inline(always)]
    fn short_request(&mut self, request: &[u8]) -> Option<()> {
        let request = &request[..request.len().min(UNCOUNTED_BYTES)];
        let header = |at, kind| short_length(request, at).filter(|_| request[at] == kind);
        let (count, mut at) = header(0, b'*').filter(|(count, _)| *count > 0)?;
        for _ in 0..count {
            let (length, start) = header(at, b'$')?;
            self.spans.push(Span::new(start, start + length));
            at = start + length + 2;
        }
        (at <= request.len()).then(|| self.at = at)
    }

    /// Skips the received part of a request that is too long. Returns `false` if more of it is expected.
    fn pass(&mut self, buffer: &[u8]) -> Result<bool, ProtocolError> {
        while let Some(left) = self.passing {
            let passed = left.min(buffer.len() - self.base);
            self.base += passed;
            if passed < left {
                self.passing = Some(left - passed);
                return Ok(false);
            }
            if self.remaining == 0 {
                self.passing = None;
                return Ok(true);
            }
            self.passing = Some(0);
            let Some(length) = self.bulk_length(&buffer[self.base..])? else { return Ok(false) };
            self.base += std::mem::take(&mut self.at);
            self.remaining -= 1;
            self.passing = Some(length + 2);
        }
        Ok(true)
    }

    /// Starts skipping the current request. `length` is the length of its current bulk string, none of which
    /// has been read yet.
    fn pass_over(&mut self, length: usize, error: ProtocolError) -> ProtocolError {
        self.base += std::mem::take(&mut self.at);
        self.spans.truncate(self.first);
        self.remaining -= 1;
        self.passing = Some(length + 2);
        error
    }

    /// Removes the parsed requests from the buffer once all are consumed. A partly received request stays.
    pub(crate) fn discard(&mut self, buffer: &mut BytesMut) {
        if !self.ahead.is_empty() {
            return;
        }
        buffer.advance(self.base.min(buffer.len()));
        self.base = 0;
        if self.remaining == 0 || self.passing.is_some() {
            // Shrinking a share cannot fail.
            self.share.resize(0);
            if self.spans.capacity() > SPAN_CAPACITY_MAX {
                self.spans = Vec::new();
                self.first = 0;
            }
        }
    }

    /// Ends the current request, and returns it unless it is empty.
    fn finish(&mut self) -> Option<Request> {
        let bytes = self.base..self.base + self.at;
        let spans = self.first..self.spans.len();
        self.base = bytes.end;
        self.first = spans.end;
        self.at = 0;
        self.searched = 0;
        (!spans.is_empty()).then_some(Request { bytes, spans })
    }

    /// Parses `*<count>\r\n`. Returns `false` if the input is incomplete.
    fn array_length(&mut self, request: &[u8], authenticated: bool) -> Result<bool, ProtocolError> {
        let count = match self.take_short_length(request) {
            Some(count) => count,
            None => {
                let line = self.length_line(request, ProtocolError::ArrayLengthLine)?;
                let Some(line) = line else { return Ok(false) };
                let count = parse_i64(line).ok_or(ProtocolError::ArrayLength)?;
                // A negative count is an empty array, as in Redis.
                usize::try_from(count).unwrap_or(0)
            }
        };
        if count > ARGUMENTS_LIMIT {
            return Err(ProtocolError::ArrayLength);
        }
        if count > UNAUTHENTICATED_ARGUMENTS_LIMIT && !authenticated {
            return Err(ProtocolError::UnauthenticatedArrayLength);
        }
        self.remaining = count;
        Ok(true)
    }

    /// Parses `$<length>\r\n<bytes>\r\n`. Returns `false` if the input is incomplete.
    fn bulk_string(&mut self, request: &[u8], authenticated: bool) -> Result<bool, ProtocolError> {
        let length = match self.bulk {
            Some(length) => length,
            None => {
                let Some(length) = self.bulk_length(request)? else { return Ok(false) };
                if length > UNAUTHENTICATED_BULK_BYTES_LIMIT && !authenticated {
                    return Err(ProtocolError::UnauthenticatedBulkLength);
                }
                if let Err(error) = self.reserve(length) {
                    return Err(self.pass_over(length, error));
                }
                self.bulk = Some(length);
                length
            }
        };
        // The line end after the string is skipped without a check, as in Redis.
        let end = self.at + length;
        if request.len() < end + 2 {
            return Ok(false);
        }
        self.spans.push(Span::new(self.at, end));
        self.at = end + 2;
        self.bulk = None;
        self.remaining -= 1;
        Ok(true)
    }

    /// Checks that the current request may have another argument of this length, and reserves its memory.
    fn reserve(&mut self, length: usize) -> Result<(), ProtocolError> {
        let bytes = self.at + length + 2;
        let Some(limit) = self.bulk_bytes_limit.filter(|_| bytes > UNCOUNTED_BYTES) else { return Ok(()) };
        if length > limit {
            return Err(ProtocolError::ArgumentTooLong { bytes: length, limit });
        }
        let limit = REQUEST_BYTES_LIMIT + limit.saturating_sub(BULK_BYTES_LIMIT);
        if bytes > limit {
            return Err(ProtocolError::RequestTooLong { limit });
        }
        self.share.resize_for_requests(bytes).map_err(ProtocolError::NoRoom)
    }

    /// Parses `$<length>\r\n`. Returns `None` if the input is incomplete.
    #[inline(always)]
    fn bulk_length(&mut self, request: &[u8]) -> Result<Option<usize>, ProtocolError> {
        match request.get(self.at) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
        }
        if let Some(length) = self.take_short_length(request) {
            return Ok(Some(length));
        }
        let Some(line) = self.length_line(request, ProtocolError::BulkLengthLine)? else { return Ok(None) };
        let length = parse_i64(line).and_then(|length| usize::try_from(length).ok());
        let length = length.filter(|length| *length <= SKIPPED_BYTES_LIMIT);
        length.map(Some).ok_or(ProtocolError::BulkLength)
    }

    /// Parses a length with [`short_length`]. On `None`, fall back to [`length_line`](Self::length_line), which
    /// also detects errors.
    fn take_short_length(&mut self, request: &[u8]) -> Option<usize> {
        let (length, end) = short_length(request, self.at)?;
        self.at = end;
        self.searched = 0;
        Some(length)
    }

    /// Parses a length line and returns its digits, or `None` if the line is incomplete.
    fn length_line<'a>(
        &mut self,
        request: &'a [u8],
        too_long: ProtocolError,
    ) -> Result<Option<&'a [u8]>, ProtocolError> {
        let Some(end) = self.line_end(request, b'\r', too_long)? else { return Ok(None) };
        if request.len() < end + 2 {
            return Ok(None);
        }
        let digits = &request[self.at + 1..end];
        self.at = end + 2;
        self.searched = 0;
        Ok(Some(digits))
    }

    /// Parses an inline command. Returns `false` if the line is incomplete.
    fn inline(&mut self, request: &mut [u8]) -> Result<bool, ProtocolError> {
        let Some(end) = self.line_end(request, b'\n', ProtocolError::InlineLength)? else { return Ok(false) };
        inline::split(&mut request[..end], &mut self.spans).ok_or(ProtocolError::UnbalancedQuotes)?;
        self.at = end + 1;
        Ok(true)
    }

    fn line_end(
        &mut self,
        request: &[u8],
        end: u8,
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let line = &request[self.at..];
        let found = line[self.searched..].iter().position(|&byte| byte == end);
        let length = found.map_or(line.len(), |found| self.searched + found);
        if length > LINE_BYTES_LIMIT {
            return Err(too_long);
        }
        if found.is_none() {
            self.searched = length;
            return Ok(None);
        }
        Ok(Some(self.at + length))
    }
}

/// Parses the line at `at` if it has a type byte and a length of one to three digits, as nearly all have. Returns
/// the length and the offset after the line.
#[inline(always)]
fn short_length(request: &[u8], at: usize) -> Option<(usize, usize)> {
    let digit = |byte: u8| usize::from(byte - b'0');
    // Leading zeros are an error, which the general path reports.
    match *request.get(at + 1..)? {
        [ones @ b'0'..=b'9', b'\r', _, ..] => Some((digit(ones), at + 4)),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            Some((10 * digit(tens) + digit(ones), at + 5))
        }
        [hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            Some((100 * digit(hundreds) + 10 * digit(tens) + digit(ones), at + 6))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
