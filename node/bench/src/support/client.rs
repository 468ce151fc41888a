//! The requests of benchmarks, which return errors instead of panicking.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail};

use super::{Client, Reply, interrupt};

/// Number of requests in flight while a server is filled.
const PIPELINE: usize = 1_000;

impl Client {
    /// Connects, and sets the consistency level of reads and writes.
    pub(crate) fn at_level(addr: SocketAddr, level: &str) -> Result<Self> {
        let mut client = Self::try_connect(addr)?;
        client.ask(&format!("RUMOUR.CONSISTENCY READ {level} WRITE {level}"))?;
        Ok(client)
    }

    /// Sends a command of space-separated words. Fails on an error reply.
    pub(crate) fn ask(&mut self, words: &str) -> Result<Reply> {
        self.try_say_all(&[words])?.remove(0).checked()
    }

    /// Like [`Self::ask`], but returns the reply only if it is a string.
    pub(crate) fn text(&mut self, words: &str) -> Result<Option<String>> {
        let Reply::Bulk(bytes) = self.ask(words)? else { return Ok(None) };
        Ok(Some(String::from_utf8(bytes)?))
    }

    /// Sends commands in pipelines, and returns all replies, including errors.
    pub(crate) fn exchange(&mut self, commands: impl IntoIterator<Item = String>) -> Result<Vec<Reply>> {
        let (mut commands, mut replies) = (commands.into_iter().peekable(), Vec::new());
        while commands.peek().is_some() {
            interrupt::check()?;
            replies.extend(self.try_say_all(&Vec::from_iter(commands.by_ref().take(PIPELINE)))?);
        }
        Ok(replies)
    }

    /// Sends commands in pipelines without keeping their replies. Fails on the first error reply.
    pub(crate) fn ask_all(&mut self, commands: impl IntoIterator<Item = String>) -> Result<()> {
        let mut commands = commands.into_iter().peekable();
        while commands.peek().is_some() {
            for reply in self.exchange(commands.by_ref().take(PIPELINE))? {
                reply.checked()?;
            }
        }
        Ok(())
    }

    /// Returns a number from a section of `INFO`.
    pub(crate) fn info(&mut self, section: &str, field: &str) -> Result<u64> {
        let text = self.text(&format!("INFO {section}"))?.unwrap_or_default();
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        Ok(value.with_context(|| format!("INFO has no {field}"))?.parse()?)
    }

    pub(crate) fn key_count(&mut self) -> Result<u64> {
        Ok(self.ask("DBSIZE")?.count().unwrap_or_default())
    }
}

impl Reply {
    /// Turns an error reply into an error whose text begins with `-`.
    pub(crate) fn checked(self) -> Result<Self> {
        match self {
            Self::Error(error) => bail!("-{error}"),
            reply => Ok(reply),
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.is_error("")
    }

    pub(crate) fn is_hit(&self) -> bool {
        matches!(self, Self::Bulk(_))
    }

    /// Returns the value of an integer, or the length of an array.
    pub(crate) fn count(&self) -> Option<u64> {
        match self {
            Self::Number(number) => u64::try_from(*number).ok(),
            Self::Many(items) => Some(items.len() as u64),
            _ => None,
        }
    }
}
