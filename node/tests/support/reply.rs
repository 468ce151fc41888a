//! The two forms in which a client returns replies.

/// A form of reply that the client can build from the parts of RESP2 and RESP3.
pub(crate) trait FromResp: Sized {
    /// Converts a single-line reply, whose first byte is its type.
    fn from_line(line: String) -> Self;
    fn from_string(kind: char, bytes: Vec<u8>) -> Self;
    fn from_items(kind: char, items: Vec<Self>) -> Self;
}

/// The value of a RESP2 reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Status(String),
    Error(String),
    Number(i64),
    Bulk(Vec<u8>),
    Nil,
    Many(Vec<Reply>),
}

impl FromResp for Reply {
    fn from_line(line: String) -> Self {
        match line.split_at(1) {
            ("+", text) => Self::Status(text.to_owned()),
            ("-", text) => Self::Error(text.to_owned()),
            (":", text) => Self::Number(text.parse().expect("a number")),
            ("$" | "*", _) => Self::Nil,
            _ => panic!("no reply of RESP2: {line:?}"),
        }
    }

    fn from_string(kind: char, bytes: Vec<u8>) -> Self {
        assert_eq!(kind, '$', "no reply of RESP2");
        Self::Bulk(bytes)
    }

    fn from_items(kind: char, items: Vec<Self>) -> Self {
        assert_eq!(kind, '*', "no reply of RESP2");
        Self::Many(items)
    }
}

impl Reply {
    pub(crate) fn ok() -> Self {
        Self::Status("OK".to_owned())
    }

    pub(crate) fn bulk(text: &str) -> Self {
        Self::Bulk(text.as_bytes().to_vec())
    }

    pub(crate) fn bulks(texts: &[&str]) -> Self {
        Self::Many(texts.iter().copied().map(Self::bulk).collect())
    }

    #[track_caller]
    pub(crate) fn error(self) -> String {
        let Self::Error(text) = self else { panic!("no error: {self:?}") };
        text
    }

    /// Returns whether this is an error that starts with `start`.
    pub(crate) fn is_error(&self, start: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(start))
    }

    #[track_caller]
    pub(crate) fn bytes(self) -> Vec<u8> {
        match self {
            Self::Bulk(bytes) => bytes,
            other => panic!("no string: {other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn items(self) -> Vec<Reply> {
        match self {
            Self::Many(items) => items,
            other => panic!("no array: {other:?}"),
        }
    }
}

/// A RESP2 or RESP3 reply with its exact types, for comparisons with Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RawReply {
    /// A single-line reply, whose first byte is its type.
    Line(String),
    /// A length-prefixed string of type `$` or `=`, with unprintable bytes escaped.
    Text(char, String),
    /// An aggregate of type `*`, `~`, `%` or `>`. In a map, keys and values alternate.
    Many(char, Vec<RawReply>),
}

impl FromResp for RawReply {
    fn from_line(line: String) -> Self {
        Self::Line(line)
    }

    fn from_string(kind: char, bytes: Vec<u8>) -> Self {
        Self::Text(kind, bytes.escape_ascii().to_string())
    }

    fn from_items(kind: char, items: Vec<Self>) -> Self {
        Self::Many(kind, items)
    }
}

impl RawReply {
    /// Returns the value of an integer reply.
    pub(crate) fn number(&self) -> Option<i64> {
        match self {
            Self::Line(line) => line.strip_prefix(':')?.parse().ok(),
            _ => None,
        }
    }

    /// Returns a single-line reply, whose first byte is its type.
    #[track_caller]
    pub(crate) fn line(self) -> String {
        let Self::Line(line) = self else { panic!("no line: {self:?}") };
        line
    }

    #[track_caller]
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Text(_, text) => text,
            other => panic!("no string: {other:?}"),
        }
    }

    /// Returns the items of an array, a set or a map.
    #[track_caller]
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::Many(_, items) => items,
            other => panic!("no array: {other:?}"),
        }
    }

    /// Returns the items of an aggregate of strings.
    #[track_caller]
    pub(crate) fn texts(&self) -> Vec<&str> {
        self.items().iter().map(Self::text).collect()
    }
}
