//! The rows of the table. Each row is a load on a layout of servers and clients.

use std::fmt;

use clap::ValueEnum;

use crate::support::layout::Layout;
use crate::support::name;

/// The script of [`Load::Script`].
pub(super) const SCRIPT: &str = "for i = 1, 10 do redis.call('INCR', KEYS[1]) end return 1";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Load {
    /// SET of 100 bytes.
    Set,
    /// GET of 100 bytes.
    Get,
    /// INCR.
    Incr,
    /// HSET of one of five fields of 20 bytes.
    Hset,
    /// HINCRBY of one of five fields.
    Hincrby,
    /// ZADD on one sorted set, which has as many members as other loads have keys.
    Zadd,
    /// SET with an expiry of an hour.
    SetEx,
    /// EVALSHA of ten INCR.
    Script,
    /// SET with an expiry of 100 ms, so that keys expire during the load.
    Expiring,
    /// EXPIRE of existing strings.
    Expire,
    /// SET and DEL in turn.
    Del,
    /// LPUSH and RPOP in turn, on one list.
    List,
    /// SADD and SREM in turn, on sets of five members.
    Sadd,
    /// ZINCRBY on one large sorted set.
    Zincrby,
    /// SET of 16 bytes.
    SetSmall,
    /// SET of 4 KiB, on a tenth of the keys.
    SetLarge,
    /// SET of 100 bytes on ten keys.
    HotSet,
    /// INCR on ten keys.
    HotIncr,
}

// In commands, KEY is a random key, ONE is a fixed key, and SHA names the script. The words with underscores are
// placeholders of valkey-benchmark.
impl Load {
    /// Returns the commands, which are sent in turn.
    pub(super) fn commands(self) -> &'static [&'static str] {
        match self {
            Self::Set | Self::SetSmall | Self::SetLarge | Self::HotSet => &["SET KEY __data__"],
            Self::Get => &["GET KEY"],
            Self::Incr | Self::HotIncr => &["INCR KEY"],
            Self::Hset => &["HSET KEY f0 00000000__rand_int__"],
            Self::Hincrby => &["HINCRBY KEY f0 1"],
            Self::Zadd => &["ZADD ONE __rand_1st__ m:__rand_int__"],
            Self::SetEx => &["SET KEY __data__ EX 3600"],
            Self::Script => &["EVALSHA SHA 1 KEY"],
            Self::Expiring => &["SET KEY __data__ PX 100"],
            Self::Expire => &["EXPIRE KEY 3600"],
            Self::Del => &["SET KEY __data__", "DEL KEY"],
            Self::List => &["LPUSH ONE __data__", "RPOP ONE"],
            Self::Sadd => &["SADD KEY m0", "SREM KEY m0"],
            Self::Zincrby => &["ZINCRBY ONE 1 m:__rand_int__"],
        }
    }

    /// Returns the command that creates one of the keys, or one of the elements of the only key.
    pub(super) fn filling(self) -> &'static str {
        match self {
            Self::Get | Self::Expire => Self::Set.filling(),
            Self::Script => Self::Incr.filling(),
            Self::Hset => "HSET KEY f0 __data__ f1 __data__ f2 __data__ f3 __data__ f4 __data__",
            Self::Hincrby => "HSET KEY f0 0 f1 __data__ f2 __data__ f3 __data__ f4 __data__",
            Self::Sadd => "SADD KEY m0 m1 m2 m3 m4",
            Self::Zincrby => Self::Zadd.filling(),
            _ => self.commands()[0],
        }
    }

    pub(super) fn value_bytes(self) -> u64 {
        match self {
            Self::Incr | Self::HotIncr | Self::Script | Self::Zadd | Self::Zincrby => 1,
            Self::SetSmall => 16,
            Self::Hset | Self::Hincrby | Self::Sadd => 20,
            Self::SetLarge => 4096,
            _ => 100,
        }
    }

    /// Returns roughly how many bytes a key takes in Valkey.
    pub(super) fn key_bytes(self) -> u64 {
        60 + self.value_bytes() * if matches!(self, Self::Hset | Self::Hincrby) { 8 } else { 1 }
    }

    /// Returns how many keys or elements this load uses. `usual` is the number for loads without a special size.
    pub(super) fn keys(self, usual: u64) -> u64 {
        match self {
            Self::HotSet | Self::HotIncr => 10,
            Self::SetLarge | Self::List => usual / 10,
            _ => usual,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) layout: Layout,
    pub(super) load: Load,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", name(&self.layout), name(&self.load))
    }
}

impl Case {
    /// Parses `LAYOUT/LOAD`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (layout, load) = text.split_once('/').ok_or("a row is LAYOUT/LOAD, such as three/incr")?;
        Ok(Self { layout: Layout::from_str(layout, true)?, load: Load::from_str(load, true)? })
    }
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Table {
    /// Strings, counters, hashes, a sorted set and a script in the usual layouts.
    Main,
    /// Expiries, deletes, lists, other sizes, hot keys, several writers and routed writes.
    More,
    /// The common writes and the quorum operations, by which the cost of a request is judged.
    Constants,
}

impl Table {
    pub(super) fn cases(self) -> impl Iterator<Item = Case> {
        use Load::*;
        let groups: &[(Layout, &[Load])] = match self {
            Self::Main => &[
                (Layout::Single, &[Set, Get, Incr, Hset, Zadd, Script]),
                (Layout::Three, &[Set, Incr, Hset, Zadd]),
                (Layout::QuorumUnpiped, &[Set]),
                (Layout::Quorum, &[Get]),
                (Layout::Five, &[Set, Get, Incr]),
                (Layout::Cluster, &[Set, Get, Incr]),
                (Layout::Full, &[SetEx, Incr]),
            ],
            Self::More => &[
                (Layout::Single, &[SetEx, Del, List, Sadd, Zincrby]),
                (Layout::Three, &[SetEx, Expiring, Expire, Del, List, Sadd, Zincrby]),
                (Layout::Three, &[SetSmall, SetLarge, HotSet, HotIncr]),
                (Layout::Quorum, &[Set, Incr]),
                (Layout::Writers, &[Set, Incr, Hset, HotIncr]),
                (Layout::Routed, &[Set, Script]),
                (Layout::RoutedRemote, &[Set]),
            ],
            Self::Constants => &[
                (Layout::Single, &[Incr, Hset, Zadd, Script]),
                (Layout::Three, &[Set, Incr, Hset, Zadd, Sadd, Hincrby, Zincrby, List]),
                (Layout::Writers, &[Incr, Hset]),
                (Layout::QuorumUnpiped, &[Set]),
                (Layout::Quorum, &[Get]),
                (Layout::Full, &[Incr]),
            ],
        };
        groups.iter().flat_map(|&(layout, loads)| loads.iter().map(move |&load| Case { layout, load }))
    }
}
