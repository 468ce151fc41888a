//! The benchmark cases. Each case is one load on one kind of server.

use std::iter;

use anyhow::Result;
use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};
use serde::{Deserialize, Serialize};

use crate::support::peers::Peer;
use crate::support::protocol::{Batch, Digits, Request, digits};

/// Number of keys drawn before a run. The sequence then repeats.
const DRAWN: usize = 1 << 22;
const ZIPF_EXPONENT: f64 = 0.99;
/// Number of fields or members in each collection.
const ELEMENTS: usize = 5;
const TURNS: usize = 10;

/// A benchmark case. The field order determines the row order of the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Case {
    pub(crate) nodes: usize,
    #[serde(default)]
    pub(crate) memory: Memory,
    pub(crate) value_bytes: usize,
    pub(crate) access: Access,
    pub(crate) load: Kind,
    pub(crate) pipeline: usize,
    /// Number of nodes that have a write before it is acknowledged, or that a read consults.
    pub(crate) copies: usize,
    pub(crate) server: Peer,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Set,
    Get,
    /// 70 % reads.
    Mixed,
    /// Increments of counters.
    Incr,
    /// Sets one field in hashes with five fields of 20 bytes.
    Hset,
    /// Alternates SADD and SREM on sets of five short members.
    Sadd,
    /// Increments one score in sorted sets of five short members.
    Zincrby,
    /// Sets one score in a single sorted set, whose members are the keys.
    Zadd,
}

/// Whether the servers have room for all keys.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Memory {
    /// No memory limit.
    #[default]
    Roomy,
    /// Room for about half of the keys, with LFU eviction.
    Full,
}

impl Kind {
    /// Returns the load that writes this load's keys. Loads with the same writer share their keys.
    pub(crate) fn writer(self) -> Self {
        match self {
            Self::Get | Self::Mixed => Self::Set,
            other => other,
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::Mixed => "70 % GET",
            Self::Incr => "INCR",
            Self::Hset => "HSET",
            Self::Sadd => "SADD, SREM",
            Self::Zincrby => "ZINCRBY",
            Self::Zadd => "ZADD, one set",
        }
    }

    /// Returns roughly how many bytes a key takes in a server like Redis.
    pub(crate) fn key_bytes(self, value_bytes: usize) -> u64 {
        match self {
            Self::Set | Self::Get | Self::Mixed => value_bytes as u64 + 70,
            Self::Incr => 60,
            Self::Hset => 220,
            Self::Sadd | Self::Zincrby | Self::Zadd => 100,
        }
    }

    /// Returns the request that creates a key for this load.
    fn first_write(self, value_bytes: usize) -> Request {
        let elements =
            |element: fn(usize) -> String| (0..ELEMENTS).map(element).collect::<Vec<_>>().join(" ");
        match self {
            Self::Set | Self::Get | Self::Mixed => Request::new("SET", &"v".repeat(value_bytes)),
            Self::Incr => Request::new("INCR", ""),
            Self::Hset => Request::new("HSET", &elements(|at| format!("f{at} {at:020}"))),
            Self::Sadd => Request::new("SADD", &elements(|at| format!("m{at}"))),
            Self::Zincrby => Request::new("ZADD", &elements(|at| format!("{at} m{at}"))),
            Self::Zadd => self.request(0, value_bytes),
        }
    }

    /// Returns the request with this number. The sequence repeats after [`TURNS`] pipelines.
    fn request(self, number: usize, value_bytes: usize) -> Request {
        match self {
            Self::Set | Self::Incr => self.first_write(value_bytes),
            // Three does not divide ten, so the three writes are spread over ten requests.
            Self::Mixed if number * 3 % TURNS < 3 => self.first_write(value_bytes),
            Self::Get | Self::Mixed => Request::new("GET", ""),
            Self::Hset => Request::new("HSET", &format!("f0 {:020}", number % TURNS)),
            Self::Sadd => Request::new(["SADD", "SREM"][number % 2], "m0"),
            Self::Zincrby => Request::new("ZINCRBY", "1 m0"),
            Self::Zadd => Request::new(&format!("ZADD board {number}"), ""),
        }
    }
}

/// The distribution of requested keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Access {
    Uniform,
    /// Zipf distribution with an exponent of 0.99.
    Zipf,
}

impl Case {
    /// Returns the pipelines, which are sent in round-robin order.
    pub(crate) fn batches(&self) -> Vec<Batch> {
        let end = self.server.end(self.copies).filter(|_| self.load != Kind::Get);
        let batch = |turn| {
            let numbers = turn * self.pipeline..(turn + 1) * self.pipeline;
            let requests = numbers.map(|number| self.load.request(number, self.value_bytes));
            Batch::new(self.server.protocol(), requests, end.as_deref())
        };
        (0..TURNS).map(batch).collect()
    }

    /// Returns the pipeline that creates the keys.
    pub(crate) fn filling(&self) -> Vec<Batch> {
        let requests = iter::repeat_with(|| self.load.first_write(self.value_bytes)).take(self.pipeline);
        vec![Batch::new(self.server.protocol(), requests, None)]
    }
}

impl Access {
    /// Draws the keys in request order.
    pub(crate) fn draw(self, keys: u32) -> Result<Vec<Digits>> {
        let mut rng = SmallRng::seed_from_u64(1);
        let zipf = Zipf::new(f64::from(keys), ZIPF_EXPONENT)?;
        let draw = || match self {
            Self::Uniform => rng.random_range(0..keys),
            Self::Zipf => zipf.sample(&mut rng) as u32 - 1,
        };
        Ok(iter::repeat_with(draw).take(DRAWN).map(digits).collect())
    }
}
