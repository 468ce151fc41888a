//! A minimal RESP2 client on an in-memory connection. It shares no code with the node's side of the protocol.

use super::prelude::*;
use bytes::Buf;
use rumour::internals::{LocalConnection, LocalServer};

/// Parts of the errors with which a node refuses a command that may succeed later.
const UNAVAILABLE: [&str; 6] =
    ["NOQUORUM", "CLOCKSKEW", "TRYAGAIN", "LOADING", "shutting down", "too many prefix"];

pub(crate) struct Connection {
    pub(super) local: LocalConnection,
    /// The level to select before the first command.
    level: Option<Consistency>,
}

/// A reply that is not an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Status,
    Integer(i64),
    Bulk(Option<Bytes>),
    Array(Vec<Reply>),
}

/// The failure of an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failed {
    /// Too few owners acknowledged a write, which may still take effect.
    #[error("{0}")]
    Unconfirmed(String),
    /// The node is starting or stopping, distrusts its clock, reaches too few owners, or has too many pending
    /// invalidations.
    #[error("{0}")]
    Unavailable(String),
    /// The node crashed or closed the connection before it replied. The command may have taken effect.
    #[error("the connection closed")]
    Closed,
    #[error("{0}")]
    Other(String),
}

impl From<CacheError> for Failed {
    fn from(error: CacheError) -> Self {
        match error {
            CacheError::Unconfirmed { .. } => Self::Unconfirmed(error.to_string()),
            CacheError::NoQuorum { .. }
            | CacheError::NotInvalidated { .. }
            | CacheError::ClockFault { .. }
            | CacheError::StampsAhead { .. }
            | CacheError::Closed
            | CacheError::NoCluster
            | CacheError::Joining => Self::Unavailable(error.to_string()),
            _ => Self::Other(error.to_string()),
        }
    }
}

impl Connection {
    pub(crate) fn connect(engine: &Engine, level: Consistency) -> Self {
        Self { local: LocalServer::new(engine.clone()).connect(), level: Some(level) }
    }

    pub(crate) async fn call(&mut self, command: &[&str]) -> Result<Reply, Failed> {
        if let Some(level) = self.level {
            let level = format!("{level:?}");
            self.exchange(&["RUMOUR.CONSISTENCY", "READ", &level, "WRITE", &level]).await?;
            self.level = None;
        }
        self.exchange(command).await
    }

    async fn exchange(&mut self, command: &[&str]) -> Result<Reply, Failed> {
        parse_reply(&mut self.local.exchange(&encode_command(command)).await)
    }
}

pub(crate) fn encode_command(command: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", command.len()).into_bytes();
    for word in command {
        let word = word.as_ref();
        request.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    request
}

/// Takes one reply from the front of `input`.
pub(crate) fn parse_reply(input: &mut Bytes) -> Result<Reply, Failed> {
    if input.is_empty() {
        return Err(Failed::Closed);
    }
    let malformed = || Failed::Other("the reply is malformed".to_owned());
    let line = input.split_to(input.iter().position(|byte| *byte == b'\n').ok_or_else(malformed)? + 1);
    let line = String::from_utf8_lossy(&line);
    let (kind, text) = line.trim_end().split_at_checked(1).ok_or_else(malformed)?;
    match (kind, text.parse::<i64>()) {
        ("+", _) => Ok(Reply::Status),
        ("-", _) if text.starts_with("UNCONFIRMED") => Err(Failed::Unconfirmed(text.to_owned())),
        ("-", _) if UNAVAILABLE.iter().any(|part| text.contains(part)) => {
            Err(Failed::Unavailable(text.to_owned()))
        }
        ("-", _) => Err(Failed::Other(text.to_owned())),
        (":", Ok(number)) => Ok(Reply::Integer(number)),
        ("$", Ok(-1)) => Ok(Reply::Bulk(None)),
        ("$", Ok(length)) if (0..=input.len() as i64 - 2).contains(&length) => {
            let value = input.split_to(length as usize);
            input.advance(2);
            Ok(Reply::Bulk(Some(value)))
        }
        ("*", Ok(length)) => {
            (0..length).map(|_| parse_reply(input)).collect::<Result<_, _>>().map(Reply::Array)
        }
        _ => Err(malformed()),
    }
}

impl Reply {
    pub(crate) fn value(self) -> Result<Option<Bytes>, Failed> {
        match self {
            Self::Bulk(value) => Ok(value),
            other => Err(other.unexpected()),
        }
    }

    /// Returns an integer, or the number in a string. An absent string counts as 0.
    pub(crate) fn number(self) -> Result<i64, Failed> {
        match &self {
            Self::Integer(number) => Ok(*number),
            Self::Bulk(None) => Ok(0),
            Self::Bulk(Some(text)) => String::from_utf8_lossy(text).parse().map_err(|_| self.unexpected()),
            _ => Err(self.unexpected()),
        }
    }

    pub(crate) fn flag(self) -> Result<bool, Failed> {
        self.number().map(|number| number != 0)
    }

    pub(crate) fn items(self) -> Result<Vec<Self>, Failed> {
        match self {
            Self::Array(items) => Ok(items),
            other => Err(other.unexpected()),
        }
    }

    /// Returns a string. An absent one is empty.
    pub(crate) fn text(self) -> Result<String, Failed> {
        Ok(String::from_utf8_lossy(&self.value()?.unwrap_or_default()).into_owned())
    }

    /// Returns the text of the last item of an array, which is empty if there is none.
    pub(crate) fn last_text(self) -> Result<String, Failed> {
        self.items()?.pop().map_or(Ok(String::new()), Self::text)
    }

    pub(crate) fn numbers(self) -> Result<Vec<i64>, Failed> {
        self.items()?.into_iter().map(Self::number).collect()
    }

    /// Like [`numbers`](Self::numbers), for numbers that stand for calls or elements.
    pub(crate) fn indices(self) -> Result<Vec<usize>, Failed> {
        Ok(self.numbers()?.into_iter().map(|number| number as usize).collect())
    }

    fn unexpected(&self) -> Failed {
        Failed::Other(format!("the reply {self:?} does not fit the command"))
    }
}
