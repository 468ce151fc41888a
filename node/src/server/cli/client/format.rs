//! Renders replies for people, for pipes and as JSON.

use std::fmt::Write;

use redis_rs::Value;
use serde_json::json;

use crate::cli::redis_client::error_text;

/// Keys of the single-field JSON objects that represent reply types which JSON lacks.
const JSON_TAGS: [&str; 4] = ["error", "hex", "map", "push"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Readable,
    Raw,
    Json,
}

/// The shapes that the formats distinguish.
enum Shape<'a> {
    Nil,
    String(&'a [u8]),
    /// A short status such as `OK`, or a line of `MONITOR`.
    Status(&'a str),
    /// Human-readable lines of text.
    Text(&'a str),
    /// A number or boolean: its type name, its text and its JSON value.
    Scalar(&'static str, String, serde_json::Value),
    Error(String),
    List(&'a [Value]),
    Map(&'a [(Value, Value)]),
    Push(Vec<Value>),
}

impl<'a> Shape<'a> {
    fn of(value: &'a Value) -> Self {
        match value {
            Value::Nil => Self::Nil,
            Value::BulkString(bytes) => Self::String(bytes),
            Value::Okay => Self::Status("OK"),
            Value::SimpleString(status) => Self::Status(status),
            Value::VerbatimString { text, .. } => Self::Text(text),
            Value::Int(number) => Self::Scalar("integer", number.to_string(), json!(number)),
            Value::Boolean(truth) => Self::Scalar("boolean", truth.to_string(), json!(truth)),
            Value::Double(number) => {
                let json = if number.is_finite() { json!(number) } else { json!(number.to_string()) };
                Self::Scalar("double", number.to_string(), json)
            }
            Value::BigNumber(digits) => {
                let digits = digits.escape_ascii().to_string();
                Self::Scalar("big number", digits.clone(), json!(digits))
            }
            Value::ServerError(error) => Self::Error(error_text(error)),
            Value::Array(items) | Value::Set(items) => Self::List(items),
            Value::Map(pairs) => Self::Map(pairs),
            Value::Attribute { data, .. } => Self::of(data),
            Value::Push { kind, data } => {
                Self::Push([&[Value::BulkString(kind.to_string().into_bytes())], &data[..]].concat())
            }
            other => Self::Error(format!("unsupported reply: {other:?}")),
        }
    }
}

impl Format {
    /// Renders a reply, including the trailing newline.
    pub(super) fn render(self, reply: &Value) -> Vec<u8> {
        match self {
            Self::Readable => {
                let mut text = String::new();
                readable(reply, 0, &mut text);
                text.into_bytes()
            }
            // A script would mistake an error for the value, so errors go only to standard error.
            Self::Raw if matches!(reply, Value::ServerError(_)) => Vec::new(),
            Self::Raw => {
                let mut bytes = Vec::new();
                raw(reply, &mut bytes);
                bytes
            }
            Self::Json => {
                let mut line = String::new();
                for character in to_json(reply).to_string().chars() {
                    if is_unsafe(character) {
                        _ = write!(line, "\\u{:04x}", u32::from(character));
                    } else {
                        line.push(character);
                    }
                }
                (line + "\n").into_bytes()
            }
        }
    }
}

/// Escapes text for safe display in a terminal, keeping its line breaks.
pub(super) fn multiline(text: &[u8]) -> String {
    let lines = text.trim_ascii_end().split(|byte| *byte == b'\n');
    lines.map(|line| escaped(line.strip_suffix(b"\r").unwrap_or(line), &[]) + "\n").collect()
}

/// Escapes invalid UTF-8, characters that a terminal would interpret or hide, and the characters in
/// `special`. The prompt can parse the result.
pub(super) fn escaped(bytes: &[u8], special: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if is_unsafe(character) || special.contains(&character) {
                _ = write!(text, "{}", character.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii());
            } else {
                text.push(character);
            }
        }
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

/// Returns `true` for control characters, and for invisible characters that break lines or reorder text.
fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

/// Lines after the first are indented by `indent`.
fn readable(value: &Value, indent: usize, out: &mut String) {
    let line = match Shape::of(value) {
        Shape::Nil => "(nil)".to_owned(),
        Shape::String(bytes) => format!("\"{}\"", escaped(bytes, &['"', '\\'])),
        Shape::Status(status) => escaped(status.as_bytes(), &[]),
        Shape::Text(text) => return out.push_str(&multiline(text.as_bytes())),
        Shape::Scalar(kind, digits, _) => format!("({kind}) {digits}"),
        Shape::Error(error) => format!("(error) {}", escaped(error.as_bytes(), &[])),
        Shape::List([]) => "(empty array)".to_owned(),
        Shape::Map([]) => "(empty map)".to_owned(),
        Shape::List(items) => return numbered(items, ')', indent, out, readable),
        Shape::Push(items) => return numbered(&items, '>', indent, out, readable),
        Shape::Map(pairs) => return numbered(pairs, '#', indent, out, readable_pair),
    };
    out.push_str(&line);
    out.push('\n');
}

fn readable_pair((key, value): &(Value, Value), indent: usize, out: &mut String) {
    readable(key, indent, out);
    out.pop();
    if matches!(Shape::of(value), Shape::List([_, ..]) | Shape::Map([_, ..])) {
        let _ = write!(out, " =>\n{:indent$}", "");
    } else {
        out.push_str(" => ");
    }
    readable(value, indent, out);
}

fn numbered<T>(items: &[T], mark: char, indent: usize, out: &mut String, item: fn(&T, usize, &mut String)) {
    let width = items.len().to_string().len();
    for (number, value) in (1_usize..).zip(items) {
        let margin = if number == 1 { 0 } else { indent };
        let _ = write!(out, "{:margin$}{number:width$}{mark} ", "");
        item(value, indent + width + 2, out);
    }
}

fn raw(value: &Value, out: &mut Vec<u8>) {
    match Shape::of(value) {
        Shape::Nil | Shape::List([]) | Shape::Map([]) => {}
        Shape::String(bytes) => out.extend(bytes),
        Shape::Status(text) | Shape::Text(text) => out.extend(text.bytes()),
        Shape::Scalar(_, text, _) | Shape::Error(text) => out.extend(text.bytes()),
        Shape::List(items) => return items.iter().for_each(|item| raw(item, out)),
        Shape::Push(items) => return items.iter().for_each(|item| raw(item, out)),
        Shape::Map(pairs) => {
            return pairs.iter().flat_map(|(key, value)| [key, value]).for_each(|item| raw(item, out));
        }
    }
    out.push(b'\n');
}

fn to_json(value: &Value) -> serde_json::Value {
    match Shape::of(value) {
        Shape::Nil => json!(null),
        Shape::String(bytes) => {
            std::str::from_utf8(bytes).map_or_else(|_| json!({"hex": hex::encode(bytes)}), |text| json!(text))
        }
        Shape::Status(text) | Shape::Text(text) => json!(text),
        Shape::Scalar(_, _, json) => json,
        Shape::Error(error) => json!({"error": error}),
        Shape::List(items) => items.iter().map(to_json).collect(),
        Shape::Push(items) => json!({"push": items.iter().map(to_json).collect::<Vec<_>>()}),
        Shape::Map(pairs) => map_to_json(pairs),
    }
}

/// Converts a map to a JSON object, or to a tagged list of pairs if an object would lose a key or look like a
/// tagged value.
fn map_to_json(pairs: &[(Value, Value)]) -> serde_json::Value {
    let pairs: Vec<_> = pairs.iter().map(|(key, value)| (to_json(key), to_json(value))).collect();
    let object: serde_json::Map<_, _> =
        pairs.iter().filter_map(|(key, value)| Some((key.as_str()?.to_owned(), value.clone()))).collect();
    let looks_tagged = object.len() == 1 && JSON_TAGS.iter().any(|tag| object.contains_key(*tag));
    if object.len() == pairs.len() && !looks_tagged { object.into() } else { json!({"map": pairs}) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::client::words::split;

    fn render(format: Format, reply: &[u8]) -> String {
        String::from_utf8(format.render(&redis_rs::parse_redis_value(reply).unwrap())).unwrap()
    }

    #[test]
    fn nested_replies_are_numbered_and_indented() {
        let reply = b"*3\r\n*2\r\n:1\r\n_\r\n%2\r\n+a\r\n,1.5\r\n+b\r\n*2\r\n*0\r\n#t\r\n-ERR \x1b\r\n";
        let expected = "1) 1) (integer) 1\n   2) (nil)\n2) 1# a => (double) 1.5\n   2# b =>\n      1) (empty array)\n      \
                        2) (boolean) true\n3) (error) ERR \\x1b\n";
        assert_eq!(render(Format::Readable, reply), expected);
    }

    #[test]
    fn readable_strings_are_safe_and_can_be_pasted_back() {
        let bytes: Vec<u8> = (0..=255).chain("é\u{9b}\u{202e}".bytes()).collect();
        let shown = String::from_utf8(Format::Readable.render(&Value::BulkString(bytes.clone()))).unwrap();
        assert!(shown.contains('é') && !shown.trim_end().contains(is_unsafe), "{shown}");
        assert_eq!(split(shown.as_bytes()).unwrap(), [bytes]);
    }

    #[test]
    fn json_keeps_data_apart_from_errors_and_binary_strings() {
        let cases: [(&[u8], &str); 5] = [
            (b"%1\r\n+error\r\n+x\r\n", r#"{"map":[["error","x"]]}"#),
            (b"%1\r\n$1\r\n\xff\r\n:1\r\n", r#"{"map":[[{"hex":"ff"},1]]}"#),
            (b"%2\r\n+error\r\n,-inf\r\n+n\r\n,0.5\r\n", r#"{"error":"-inf","n":0.5}"#),
            (b"*2\r\n-OOM full\r\n$3\r\n\n\xc2\x9b\r\n", r#"[{"error":"OOM full"},"\n\u009b"]"#),
            (b">2\r\n+invalidate\r\n_\r\n", r#"{"push":["invalidate",null]}"#),
        ];
        for (reply, expected) in cases {
            assert_eq!(render(Format::Json, reply).trim_end(), expected);
        }
    }
}
