//! A command or call to measure, and the ways to run it.

use std::fmt;

use futures_util::future::LocalBoxFuture;
use rumour::{Cache, CacheError, Consistency};

/// A request, or the key of a Rust call.
///
/// In its text, `;` separates commands, and the commands before `=>` run at an owner before the measurement. `@name` is
/// a key, and `#` is a number that is new in each run. `@hash`, `@set`, `@zset`, `@geo`, `@list`, `@stream`, `@hll` and
/// `@string` have the size under test, and must keep it. `@victim` is a new copy of `@string`.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) text: &'static str,
    pub(super) call: Option<Call>,
    pub(super) growth: Growth,
}

#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) method: &'static str,
    /// Takes the key and the element `new#`, and returns the printed result.
    pub(super) run: fn(Cache, String, String) -> LocalBoxFuture<'static, Result<String, CacheError>>,
}

/// The part of a sample that grows with its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Growth {
    /// No link may carry more bytes for a larger key.
    Nothing,
    /// The owners may exchange more bytes, but the non-owner must not receive more.
    Change,
    /// The non-owner may receive bytes in proportion to the reply.
    Reply,
    /// The registers of one estimate may pass through the non-owner.
    Registers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Transaction,
    Script,
    /// A call through [`Cache::routed`].
    RoutedHandle,
}

#[derive(Clone, Copy)]
pub(super) struct Variant {
    pub(super) form: Form,
    pub(super) level: Consistency,
    pub(super) notifies: bool,
    /// The arguments of `CLIENT TRACKING`.
    pub(super) tracking: Option<&'static str>,
}

impl Sample {
    pub(super) fn setup(self) -> Option<&'static str> {
        self.text.split_once(" => ").map(|(setup, _)| setup)
    }

    pub(super) fn request(self) -> &'static str {
        self.text.split_once(" => ").map_or(self.text, |(_, request)| request)
    }

    /// Returns whether the request starts with a command, such as `get` or `xinfo|stream`.
    pub(super) fn is_of(self, command: &str) -> bool {
        let words = self.request().split([' ', ';']);
        command.split('|').zip(words).all(|(name, word)| name.eq_ignore_ascii_case(word))
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(call) = self.call {
            write!(f, "{} ", call.method)?;
        }
        f.write_str(self.request())
    }
}

impl fmt::Display for Variant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {:?}", self.form, self.level)?;
        if self.notifies {
            f.write_str(", notifications")?;
        }
        if let Some(tracking) = self.tracking {
            write!(f, ", tracking {tracking}")?;
        }
        Ok(())
    }
}
