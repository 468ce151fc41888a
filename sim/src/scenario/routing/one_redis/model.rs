//! The commands of the clients, and their results at one Redis.
//!
//! Values and replies are lists of numbers. A missing key and a null reply are empty, and `OK` is 1.

use super::*;

const SELL: &str = "if tonumber(redis.call('GET', KEYS[1]) or '0') < 1 then return -1 end return redis.call('DECR', KEYS[1])";

/// The use of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Register,
    Counter,
    List,
    /// A counter that a script keeps from becoming negative.
    Stock,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    Get,
    Set(i64),
    SetIfAbsent(i64),
    Delete,
    Add(i64),
    Range,
    Push(i64),
    Pop,
    /// Decrements a positive stock, and returns -1 otherwise.
    Sell,
}

impl Kind {
    pub(super) const ALL: [Self; 4] = [Self::Register, Self::Counter, Self::List, Self::Stock];

    pub(super) fn read(self) -> Op {
        if self == Self::List { Op::Range } else { Op::Get }
    }

    pub(super) fn draw_write(self, rng: &mut SmallRng) -> Op {
        // Numbers rarely repeat, so a value can be traced to its write.
        let number = rng.random_range(1..10_000);
        match (self, rng.random_range(0..6)) {
            (Self::Register, 0..2) | (Self::Counter, 0) => Op::Delete,
            (Self::Register, 2) => Op::SetIfAbsent(number),
            (Self::Register, _) => Op::Set(number),
            (Self::Counter, _) => Op::Add(number),
            (Self::List, 0..3) => Op::Push(number),
            (Self::List, _) => Op::Pop,
            (Self::Stock, 0..2) => Op::Add(2),
            (Self::Stock, _) => Op::Sell,
        }
    }
}

impl Op {
    pub(super) fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::Range)
    }

    pub(super) fn command(self, key: &str) -> Vec<String> {
        let text = match self {
            Self::Get => format!("GET {key}"),
            Self::Set(number) => format!("SET {key} {number}"),
            Self::SetIfAbsent(number) => format!("SET {key} {number} NX"),
            Self::Delete => format!("DEL {key}"),
            Self::Add(number) => format!("INCRBY {key} {number}"),
            Self::Range => format!("LRANGE {key} 0 -1"),
            Self::Push(number) => format!("RPUSH {key} {number}"),
            Self::Pop => format!("LPOP {key}"),
            Self::Sell => return ["EVAL", SELL, "1", key].map(str::to_owned).into(),
        };
        text.split(' ').map(str::to_owned).collect()
    }

    /// Executes the command on `value`, and returns its reply.
    pub(super) fn execute(self, value: &mut Vec<i64>) -> Vec<i64> {
        let first = value.first().copied();
        match self {
            Self::Get | Self::Range => value.clone(),
            Self::SetIfAbsent(_) if first.is_some() => Vec::new(),
            Self::Set(number) | Self::SetIfAbsent(number) => {
                *value = vec![number];
                vec![1]
            }
            Self::Delete => {
                value.clear();
                vec![i64::from(first.is_some())]
            }
            Self::Add(number) => {
                *value = vec![first.unwrap_or(0) + number];
                value.clone()
            }
            Self::Push(number) => {
                value.push(number);
                vec![value.len() as i64]
            }
            Self::Pop if first.is_some() => vec![value.remove(0)],
            Self::Pop => Vec::new(),
            Self::Sell if first > Some(0) => Self::Add(-1).execute(value),
            Self::Sell => vec![-1],
        }
    }
}

/// Converts a node's reply to the model's form.
pub(super) fn numbers_in(reply: Reply) -> Result<Vec<i64>, Failed> {
    match reply {
        Reply::Status => Ok(vec![1]),
        Reply::Bulk(None) => Ok(Vec::new()),
        Reply::Array(_) => reply.numbers(),
        other => Ok(vec![other.number()?]),
    }
}
