//! Encodes requests for the servers and counts their replies.

use anyhow::{Result, bail};

/// Length of each key in bytes.
pub(crate) const KEY_BYTES: usize = 16;
/// The trailing digits of a key, which distinguish it from other keys.
pub(crate) type Digits = [u8; 8];

/// Formats a key's number as decimal digits.
pub(crate) fn digits(mut number: u32) -> Digits {
    let mut digits = Digits::default();
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    digits
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Redis,
    Memcached,
}

/// A command with the arguments before and after its key.
pub(crate) struct Request {
    command: Vec<String>,
    arguments: Vec<String>,
}

impl Request {
    /// Creates a request. Both `command` and `arguments` may have several words, separated by spaces.
    pub(crate) fn new(command: &str, arguments: &str) -> Self {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        Self { command: words(command), arguments: words(arguments) }
    }

    /// Returns the text before and after the key. memcached only receives `GET` and `SET`.
    fn around_key(&self, protocol: Protocol) -> (String, String) {
        let bulks = |words: &[String]| {
            words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect::<Vec<_>>().concat()
        };
        match (protocol, self.arguments.as_slice()) {
            (Protocol::Redis, arguments) => (
                format!(
                    "*{}\r\n{}${KEY_BYTES}\r\n",
                    self.command.len() + 1 + arguments.len(),
                    bulks(&self.command)
                ),
                format!("\r\n{}", bulks(arguments)),
            ),
            (Protocol::Memcached, []) => ("get ".to_owned(), "\r\n".to_owned()),
            (Protocol::Memcached, [value, ..]) => {
                ("set ".to_owned(), format!(" 0 0 {}\r\n{value}\r\n", value.len()))
            }
        }
    }
}

/// A pipeline of encoded requests. Only the digits of the keys remain to be filled in.
#[derive(Clone)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    digits_at: Vec<usize>,
    /// Whether a final command follows the requests. It also gets a reply.
    has_end: bool,
}

impl Batch {
    /// Encodes the requests, followed by the command `end`.
    pub(crate) fn new(
        protocol: Protocol,
        requests: impl Iterator<Item = Request>,
        end: Option<&str>,
    ) -> Self {
        let mut batch = Self { bytes: Vec::new(), digits_at: Vec::new(), has_end: end.is_some() };
        let (key, digits) = (format!("key:{:012}", 0), size_of::<Digits>());
        for request in requests {
            let (before, after) = request.around_key(protocol);
            batch.bytes.extend([before.as_bytes(), key.as_bytes()].concat());
            batch.digits_at.push(batch.bytes.len() - digits);
            batch.bytes.extend(after.as_bytes());
        }
        batch.bytes.extend(end.unwrap_or_default().as_bytes());
        batch
    }

    /// Returns the number of requests, excluding the final command.
    pub(crate) fn requests(&self) -> usize {
        self.digits_at.len()
    }

    /// Returns the number of expected replies.
    pub(crate) fn replies(&self) -> usize {
        self.requests() + usize::from(self.has_end)
    }

    /// Fills in the keys and returns the bytes to send.
    pub(crate) fn fill<'a>(&mut self, mut keys: impl Iterator<Item = &'a Digits>) -> &[u8] {
        for at in &self.digits_at {
            if let Some(digits) = keys.next() {
                self.bytes[*at..*at + digits.len()].copy_from_slice(digits);
            }
        }
        &self.bytes
    }
}

/// An incremental reply counter. Holds the state of a partly received reply.
pub(crate) struct Replies {
    protocol: Protocol,
    may_miss: bool,
    line: Vec<u8>,
    /// Remaining bytes of the current value.
    value_bytes: usize,
}

impl Replies {
    pub(crate) fn new(protocol: Protocol, may_miss: bool) -> Self {
        Self { protocol, may_miss, line: Vec::new(), value_bytes: 0 }
    }

    /// Returns the number of replies that these bytes complete. Fails on an error reply, and on a Redis miss
    /// unless the server may have evicted keys.
    pub(crate) fn count(&mut self, mut bytes: &[u8]) -> Result<usize> {
        let mut complete = 0;
        while !bytes.is_empty() {
            if self.value_bytes > 0 {
                let taken = self.value_bytes.min(bytes.len());
                (self.value_bytes, bytes) = (self.value_bytes - taken, &bytes[taken..]);
                // A memcached reply ends with a further line after the last value.
                complete += usize::from(self.value_bytes == 0 && self.protocol == Protocol::Redis);
                continue;
            }
            let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
                self.line.extend(bytes);
                break;
            };
            let (line, rest) = bytes.split_at(end + 1);
            bytes = rest;
            if self.line.is_empty() {
                complete += self.take(line)?;
            } else {
                let mut whole = std::mem::take(&mut self.line);
                whole.extend(line);
                complete += self.take(&whole)?;
            }
        }
        Ok(complete)
    }

    /// Parses a line. Returns the number of replies that it completes.
    fn take(&mut self, line: &[u8]) -> Result<usize> {
        let length = match (self.protocol, line) {
            (Protocol::Redis, [b'+' | b':', ..]) | (Protocol::Memcached, b"STORED\r\n") => return Ok(1),
            (Protocol::Redis, b"$-1\r\n") if self.may_miss => return Ok(1),
            (Protocol::Redis, [b'$', length @ ..]) => length,
            (Protocol::Memcached, b"END\r\n") => return Ok(1),
            (Protocol::Memcached, [b'V', b'A', b'L', b'U', b'E', b' ', value @ ..]) => {
                value.rsplit(|byte| *byte == b' ').next().unwrap_or_default()
            }
            _ => bail!("the server answers {}", String::from_utf8_lossy(line).trim_end()),
        };
        let length = std::str::from_utf8(length)?.trim_end();
        let Ok(length) = length.parse::<usize>() else { bail!("the server has lost a key") };
        self.value_bytes = length + 2;
        Ok(0)
    }
}
