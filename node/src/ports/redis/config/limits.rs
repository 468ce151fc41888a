//! The limits of unread output and of scripts.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::Engine;
use crate::protocols::pubsub::BacklogLimits;

/// How far a client may fall behind before it is disconnected.
///
/// It is written like `client-output-buffer-limit` in Redis. The default is `pubsub 32mb 8mb 60`: at most 32 MiB
/// may wait, and more than 8 MiB for at most 60 seconds. A size of 0 is no limit.
///
/// The class `pubsub` applies to subscribers and monitors, and `normal` to other Redis clients. By default a normal client
/// has no limit, and its requests wait while 12 MiB of replies are unread.
///
/// ```
/// let limit: rumour::redis::OutputBufferLimit = "pubsub 64mb 16mb 90".parse()?;
/// # Ok::<_, rumour::redis::InvalidBufferLimit>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputBufferLimit {
    normal: BacklogLimits,
    pubsub: BacklogLimits,
}

impl Default for OutputBufferLimit {
    fn default() -> Self {
        Self { normal: BacklogLimits::NONE, pubsub: BacklogLimits::default() }
    }
}

/// The reason why a text is not an [`OutputBufferLimit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidBufferLimit {
    /// The words do not form groups of four.
    #[error("Wrong number of arguments in buffer limit configuration.")]
    WordCount,
    /// A group begins with a class of clients that Redis does not have.
    #[error("Invalid client class specified in buffer limit configuration.")]
    Class,
    /// A size or a time cannot be parsed.
    #[error("Error in hard, soft or soft_seconds setting in buffer limit configuration.")]
    Number,
}

impl OutputBufferLimit {
    /// Returns the limit of a running node.
    pub(crate) fn of(engine: &Engine) -> Self {
        let normal = *engine.services().clients.reply_limits.lock();
        Self { normal, pubsub: engine.pubsub().subscribers.limits() }
    }

    /// Makes this the limit of a running node's clients, including the present ones.
    pub(crate) fn apply_to(self, engine: &Engine) {
        engine.pubsub().subscribers.set_limits(self.pubsub);
        *engine.services().clients.reply_limits.lock() = self.normal;
    }

    /// Applies the groups in `text`. The class of replicas has no effect, because none connects to this port.
    pub(crate) fn updated(mut self, text: &str) -> Result<Self, InvalidBufferLimit> {
        let text = text.to_ascii_lowercase();
        let words = Vec::from_iter(text.split_ascii_whitespace());
        let (groups, []) = words.as_chunks() else { return Err(InvalidBufferLimit::WordCount) };
        for [class, hard, soft, seconds] in groups {
            let parse = || {
                let soft_time = Duration::from_secs(seconds.parse().ok()?);
                Some(BacklogLimits {
                    hard_bytes: parse_size(hard)?,
                    soft_bytes: parse_size(soft)?,
                    soft_time,
                })
            };
            let limits = parse().ok_or(InvalidBufferLimit::Number)?;
            match *class {
                "pubsub" => self.pubsub = limits,
                "normal" => self.normal = limits,
                "replica" | "slave" => {}
                _ => return Err(InvalidBufferLimit::Class),
            }
        }
        Ok(self)
    }
}

impl FromStr for OutputBufferLimit {
    type Err = InvalidBufferLimit;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::default().updated(text)
    }
}

impl fmt::Display for OutputBufferLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [normal, pubsub] = [self.normal, self.pubsub].map(|limits| {
            format!("{} {} {}", limits.hard_bytes, limits.soft_bytes, limits.soft_time.as_secs())
        });
        write!(f, "normal {normal} slave 0 0 0 pubsub {pubsub}")
    }
}

/// Parses a size in lower case with the units of Redis, in which `k` is 1000 and `kb` is 1024.
pub(crate) fn parse_size(text: &str) -> Option<usize> {
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit_bytes = match unit {
        "" | "b" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "kb" | "kib" => 1 << 10,
        "mb" | "mib" => 1 << 20,
        "gb" | "gib" => 1 << 30,
        _ => return None,
    };
    number.parse::<usize>().ok()?.checked_mul(unit_bytes)
}

/// The limits at which a script is aborted. Its earlier writes remain.
///
/// No other Redis command of the node runs during a script, so higher limits allow longer pauses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScriptLimits {
    /// The running time. Zero is no limit. Default 5 s.
    pub time: Duration,
    /// The number of loop iterations and calls. Default 50 million.
    pub steps: NonZeroU64,
    /// The memory, including uncollected garbage. Less than 4 MiB counts as 4 MiB. The default of 64 MiB stands for a
    /// sixteenth of the container or machine if that is less, and for at least 16 MiB.
    pub memory_bytes: usize,
    /// Whether a setting has named the memory, which then stands for itself even if it equals the default.
    #[serde(skip)]
    pub(crate) is_memory_named: bool,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        const STEPS: NonZeroU64 = NonZeroU64::new(50_000_000).expect("it is not zero");
        Self { time: Duration::from_secs(5), steps: STEPS, memory_bytes: 64 << 20, is_memory_named: false }
    }
}

impl ScriptLimits {
    /// Returns the memory, unless it is left to the node.
    pub(crate) fn chosen_memory(&self) -> Option<usize> {
        (self.is_memory_named || self.memory_bytes != Self::default().memory_bytes)
            .then_some(self.memory_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_limit_is_read_as_in_redis() {
        let limit: OutputBufferLimit = "replica 1gb 1 1 PUBSUB 1MB 2k 3".parse().unwrap();
        assert_eq!(limit.to_string(), "normal 0 0 0 slave 0 0 0 pubsub 1048576 2000 3");
        assert_eq!(limit.to_string().parse::<OutputBufferLimit>(), Ok(limit));
        assert_eq!(limit.updated("normal 0 0 0"), Ok(limit));
        assert!(limit.updated("normal 3 2 1").unwrap().to_string().starts_with("normal 3 2 1 slave"));
        for (text, error) in [
            ("pubsub 1", InvalidBufferLimit::WordCount),
            ("other 0 0 0", InvalidBufferLimit::Class),
            ("pubsub mb 0 0", InvalidBufferLimit::Number),
            ("pubsub 99999999999999gb 0 0", InvalidBufferLimit::Number),
            ("pubsub 0 0 -1", InvalidBufferLimit::Number),
        ] {
            assert_eq!(text.parse::<OutputBufferLimit>(), Err(error), "{text}");
        }
    }
}
