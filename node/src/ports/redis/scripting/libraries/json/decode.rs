//! `cjson.decode`. Unlike `serde_json`, it accepts strings that are not UTF-8, as scripts may store any bytes.

use mlua::{Error, Lua, Value};

use super::{ON, Settings, is_too_deep};
use crate::ports::redis::scripting::budget::Budget;

pub(super) fn decode(lua: &Lua, text: &[u8], settings: Settings, budget: &Budget) -> mlua::Result<Value> {
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }
    budget.charge(text.len())?;
    let mut decoder = Decoder { lua, budget, settings, text, start: 0, offset: 0, string: Vec::new() };
    let first = decoder.token()?;
    let value = decoder.value(first, 0)?;
    match decoder.token()? {
        Token::End => Ok(value),
        other => Err(decoder.expected("the end", &other)),
    }
}

enum Token {
    /// A bracket, a brace, a comma or a colon.
    Symbol(u8),
    Scalar(Value),
    Invalid(&'static str),
    End,
}

struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    settings: Settings,
    text: &'a [u8],
    /// The offset of the last token, or of the fault in it.
    start: usize,
    offset: usize,
    /// A buffer for the string that is being read.
    string: Vec<u8>,
}

impl<'a> Decoder<'a> {
    fn value(&mut self, token: Token, depth: usize) -> mlua::Result<Value> {
        match token {
            Token::Scalar(value) => Ok(value),
            Token::Symbol(b'[' | b'{') if is_too_deep(depth + 1, self.settings.decode_depth_limit) => {
                Err(too_deep(depth + 1, self.offset))
            }
            Token::Symbol(b'[') => self.table(b']', depth + 1),
            Token::Symbol(b'{') => self.table(b'}', depth + 1),
            other => Err(self.expected("value", &other)),
        }
    }

    /// Reads the members of an array or an object, up to `closer`.
    fn table(&mut self, closer: u8, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.token()?;
        if matches!(token, Token::Symbol(symbol) if symbol == closer) {
            return Ok(Value::Table(table));
        }
        loop {
            if closer == b']' {
                table.raw_push(self.value(token, depth)?)?;
            } else {
                let (key, token) = self.key(token)?;
                table.raw_set(key, self.value(token, depth)?)?;
            }
            token = match self.token()? {
                Token::Symbol(b',') => self.token()?,
                Token::Symbol(symbol) if symbol == closer => return Ok(Value::Table(table)),
                other if closer == b']' => return Err(self.expected("comma or array end", &other)),
                other => return Err(self.expected("comma or object end", &other)),
            };
        }
    }

    /// Reads a key and its colon, and returns the key and the first token of the value.
    fn key(&mut self, token: Token) -> mlua::Result<(Value, Token)> {
        let Token::Scalar(key @ Value::String(_)) = token else {
            return Err(self.expected("object key string", &token));
        };
        match self.token()? {
            Token::Symbol(b':') => Ok((key, self.token()?)),
            other => Err(self.expected("colon", &other)),
        }
    }

    fn token(&mut self) -> mlua::Result<Token> {
        self.budget.charge(0)?;
        self.offset += self.rest().iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.start = self.offset;
        let (token, len) = match self.rest() {
            [] | [0, ..] => (Token::End, 0),
            [symbol @ (b'{' | b'}' | b'[' | b']' | b',' | b':'), ..] => (Token::Symbol(*symbol), 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Scalar(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Scalar(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Scalar(Value::NULL), 4),
            rest => self.number(rest),
        };
        self.offset += len;
        Ok(token)
    }

    fn number(&self, text: &[u8]) -> (Token, usize) {
        let is_digit_or_minus = matches!(text, [b'-' | b'0'..=b'9', ..]);
        let is_standard = match text.strip_prefix(b"-").unwrap_or(text) {
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
            unsigned => unsigned.first().is_some_and(u8::is_ascii_digit),
        };
        let is_allowed = is_standard || self.settings.decodes_invalid_numbers == ON;
        match leading_number(text).filter(|_| is_allowed && text[0] != b'.') {
            Some((number, len)) => (Token::Scalar(Value::Number(number)), len),
            None if is_digit_or_minus || (is_allowed && text[0] == b'+') => {
                (Token::Invalid("invalid number"), 0)
            }
            None => (Token::Invalid("invalid token"), 0),
        }
    }

    fn string(&mut self) -> mlua::Result<Token> {
        self.string.clear();
        self.offset += 1;
        let fault = loop {
            let rest = self.rest();
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            self.string.extend_from_slice(&rest[..plain]);
            self.offset += plain;
            let (character, len) = match rest[plain..] {
                [b'"', ..] => {
                    self.offset += 1;
                    return Ok(Token::Scalar(Value::String(self.lua.create_string(&self.string)?)));
                }
                [b'\\', b'u', ..] => match unicode_escape(&rest[plain..]) {
                    Some(escape) => escape,
                    None => break "invalid unicode escape code",
                },
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(byte), 2),
                [b'\\', b'b', ..] => ('\x08', 2),
                [b'\\', b'f', ..] => ('\x0c', 2),
                [b'\\', b'n', ..] => ('\n', 2),
                [b'\\', b'r', ..] => ('\r', 2),
                [b'\\', b't', ..] => ('\t', 2),
                [b'\\', ..] => break "invalid escape code",
                _ => break "unexpected end of string",
            };
            self.string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.offset += len;
        };
        self.start = self.offset;
        Ok(Token::Invalid(fault))
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    fn expected(&self, expected: &str, found: &Token) -> Error {
        let found = match found {
            Token::Symbol(b'{') => "T_OBJ_BEGIN",
            Token::Symbol(b'}') => "T_OBJ_END",
            Token::Symbol(b'[') => "T_ARR_BEGIN",
            Token::Symbol(b']') => "T_ARR_END",
            Token::Symbol(b':') => "T_COLON",
            Token::Symbol(_) => "T_COMMA",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Invalid(fault) => fault,
            Token::End => "T_END",
        };
        Error::runtime(format!("Expected {expected} but found {found} at character {}", self.start + 1))
    }
}

fn too_deep(depth: usize, offset: usize) -> Error {
    Error::runtime(format!("Found too many nested data structures ({depth}) at character {offset}"))
}

/// Reads the longest number at the start of `text`, as C's `strtod` does, and returns it with its length.
fn leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let has = |at: usize, bytes: &[u8]| text.get(at).is_some_and(|byte| bytes.contains(byte));
    let digits_end = |at: usize| at + text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let start = usize::from(has(0, b"+-"));
    if let [b'0', b'x' | b'X', digits @ ..] = &text[start..] {
        let digits = digits.iter().map_while(|digit| char::from(*digit).to_digit(16));
        let (number, len) =
            digits.fold((0.0, 0), |(sum, len), digit| (sum * 16.0 + f64::from(digit), len + 1));
        if len > 0 {
            return Some((if text[0] == b'-' { -number } else { number }, start + 2 + len));
        }
    }
    let mut end = digits_end(start);
    if has(end, b".") {
        end = digits_end(end + 1);
    }
    if end == start {
        let is_next = |word: &&str| {
            text.get(start..start + word.len()).is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()))
        };
        end += ["infinity", "inf", "nan"].into_iter().find(is_next)?.len();
    } else if has(end, b"eE") {
        let exponent = end + 1 + usize::from(has(end + 1, b"+-"));
        end = Some(digits_end(exponent)).filter(|end| *end > exponent).unwrap_or(end);
    }
    Some((str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}

/// Reads one `\u` escape, or two that form a surrogate pair, and returns the character and their length.
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    const ESCAPE_BYTES: usize = 6;
    let units = text.as_chunks::<ESCAPE_BYTES>().0.iter().map_while(|escape| {
        let mut unit = [0; 2];
        hex::decode_to_slice(escape.strip_prefix(b"\\u")?, &mut unit).ok()?;
        Some(u16::from_be_bytes(unit))
    });
    let character = char::decode_utf16(units).next()?.ok()?;
    Some((character, ESCAPE_BYTES * character.len_utf16()))
}
