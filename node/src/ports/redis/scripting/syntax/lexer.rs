//! Splits Lua 5.1 source into tokens.

use std::borrow::Cow;

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil",
    "not", "or", "repeat", "return", "then", "true", "until", "while",
];

/// Each symbol comes before its prefixes.
const SYMBOLS: [&str; 26] = [
    "...", "..", "==", "~=", "<=", ">=", ".", "=", "<", ">", "+", "-", "*", "/", "%", "^", "#", "(", ")",
    "{", "}", "[", "]", ";", ":", ",",
];

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Kind {
    /// A keyword or a symbol.
    Fixed(&'static str),
    Name,
    Number(f64),
    /// The bytes of a string literal, with escapes resolved.
    String(Vec<u8>),
    /// A character that no rule accepts.
    Unknown,
    End,
}

#[derive(Debug, Clone)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    pub(super) text: &'a [u8],
    /// The line on which the token ends.
    pub(super) line: usize,
}

impl Token<'_> {
    /// Formats a syntax error at this token.
    pub(super) fn error(&self, message: &str) -> String {
        let near = match (&self.kind, self.text) {
            (Kind::End, _) => Cow::Borrowed("<eof>"),
            (Kind::Unknown, [byte]) if byte.is_ascii_control() => format!("char({byte})").into(),
            (_, text) => String::from_utf8_lossy(&text[..text.len().min(256)]),
        };
        format!("user_script:{}: {message} near '{near}'", self.line)
    }
}

#[derive(Clone)]
pub(super) struct Lexer<'a> {
    source: &'a [u8],
    /// The offset of the token that is being read.
    start: usize,
    offset: usize,
    line: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(source: &'a [u8]) -> Self {
        Self { source, start: 0, offset: 0, line: 1 }
    }

    pub(super) fn next_token(&mut self) -> Result<Token<'a>, String> {
        self.skip_blanks()?;
        self.start = self.offset;
        let kind = match self.rest() {
            [] => Kind::End,
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => self.number()?,
            [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
                self.skip_while(is_name_byte);
                let keyword = KEYWORDS.into_iter().find(|keyword| keyword.as_bytes() == self.text());
                keyword.map_or(Kind::Name, Kind::Fixed)
            }
            [quote @ (b'"' | b'\''), ..] => Kind::String(self.quoted_string(*quote)?),
            [b'[', b'[' | b'=', ..] => match self.long_bracket() {
                Some(level) => Kind::String(self.long_string(level, "string")?),
                None => {
                    self.offset += 1;
                    self.skip_while(|byte| byte == b'=');
                    return Err(self.error("invalid long string delimiter"));
                }
            },
            rest => {
                let symbol = SYMBOLS.into_iter().find(|symbol| rest.starts_with(symbol.as_bytes()));
                self.offset += symbol.map_or(1, str::len);
                symbol.map_or(Kind::Unknown, Kind::Fixed)
            }
        };
        Ok(self.token(kind))
    }

    fn skip_blanks(&mut self) -> Result<(), String> {
        loop {
            match self.rest() {
                [b'\n' | b'\r', ..] => self.skip_line_end(),
                [b' ' | b'\t' | 0x0b | 0x0c, ..] => self.offset += 1,
                [b'-', b'-', ..] => {
                    self.offset += 2;
                    match self.long_bracket() {
                        Some(level) => drop(self.long_string(level, "comment")?),
                        None => self.skip_while(|byte| !matches!(byte, b'\n' | b'\r')),
                    }
                }
                _ => return Ok(()),
            }
        }
    }

    fn number(&mut self) -> Result<Kind, String> {
        self.skip_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if let [b'e' | b'E', b'+' | b'-', ..] = self.rest() {
            self.offset += 2;
        }
        self.skip_while(is_name_byte);
        let number = match self.text() {
            [b'0', b'x' | b'X', digits @ ..] if !digits.is_empty() => digits
                .iter()
                .try_fold(0.0, |sum, digit| Some(sum * 16.0 + f64::from(char::from(*digit).to_digit(16)?))),
            digits => str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()),
        };
        number.map(Kind::Number).ok_or_else(|| self.error("malformed number"))
    }

    fn quoted_string(&mut self, quote: u8) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        self.offset += 1;
        loop {
            match *self.rest() {
                [] | [b'\\'] => return Err(self.token(Kind::End).error("unfinished string")),
                [b'\n' | b'\r', ..] => return Err(self.error("unfinished string")),
                [b'\\', escaped, ..] => bytes.push(self.escape(escaped)?),
                [byte, ..] => {
                    self.offset += 1;
                    if byte == quote {
                        return Ok(bytes);
                    }
                    bytes.push(byte);
                }
            }
        }
    }

    /// Reads a backslash and the escape that begins with `first`.
    fn escape(&mut self, first: u8) -> Result<u8, String> {
        if first.is_ascii_digit() {
            let digits = self.rest()[1..].iter().take(3).take_while(|byte| byte.is_ascii_digit());
            let (len, code) =
                digits.fold((1, 0), |(len, code), digit| (len + 1, code * 10 + u32::from(digit - b'0')));
            let byte = u8::try_from(code).map_err(|_| self.error("escape sequence too large"))?;
            self.offset += len;
            return Ok(byte);
        }
        self.offset += 1;
        if matches!(first, b'\n' | b'\r') {
            self.skip_line_end();
            return Ok(b'\n');
        }
        self.offset += 1;
        Ok(match first {
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            // Lua 5.1 has no `\x`, `\z` or `\u`.
            other => other,
        })
    }

    /// Skips an opening bracket such as `[==[`, and returns its number of equals signs.
    fn long_bracket(&mut self) -> Option<usize> {
        let rest = self.rest().strip_prefix(b"[")?;
        let level = rest.iter().take_while(|byte| **byte == b'=').count();
        (rest.get(level) == Some(&b'[')).then(|| self.offset += level + 2)?;
        Some(level)
    }

    fn long_string(&mut self, level: usize, what: &str) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        if let [b'\n' | b'\r', ..] = self.rest() {
            self.skip_line_end();
        }
        loop {
            match self.rest() {
                [] => return Err(self.token(Kind::End).error(&format!("unfinished long {what}"))),
                [b'\n' | b'\r', ..] => {
                    self.skip_line_end();
                    bytes.push(b'\n');
                }
                [b']', rest @ ..]
                    if rest.get(level) == Some(&b']') && rest[..level].iter().all(|byte| *byte == b'=') =>
                {
                    self.offset += level + 2;
                    return Ok(bytes);
                }
                [byte, ..] => {
                    self.offset += 1;
                    bytes.push(*byte);
                }
            }
        }
    }

    fn skip_line_end(&mut self) {
        self.offset += if let [b'\r', b'\n', ..] | [b'\n', b'\r', ..] = self.rest() { 2 } else { 1 };
        self.line += 1;
    }

    fn skip_while(&mut self, accepts: impl Fn(u8) -> bool) {
        self.offset += self.rest().iter().take_while(|byte| accepts(**byte)).count();
    }

    fn rest(&self) -> &'a [u8] {
        &self.source[self.offset..]
    }

    fn text(&self) -> &'a [u8] {
        &self.source[self.start..self.offset]
    }

    fn token(&self, kind: Kind) -> Token<'a> {
        Token { kind, text: self.text(), line: self.line }
    }

    fn error(&self, message: &str) -> String {
        self.token(Kind::Name).error(message)
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}
