//! The command table, which drives dispatch, arity checks, `COMMAND` and `HELP`.
//!
//! Arity, flags, keys, categories and tips match Redis, because clients act on them. Summaries and complexities describe rumour.

mod administration;
mod bitmaps;
mod cluster;
mod common;
mod connection;
mod cost;
mod generic;
mod geo;
mod hashes;
mod hyperloglog;
mod lists;
mod loading;
mod pubsub;
#[cfg(test)]
mod reference;
#[cfg(feature = "scripts")]
mod scripts;
mod sentinel;
mod serialization;
mod server;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod transactions;
mod unsupported;

use std::sync::LazyLock;

use crate::ports::redis::command::{Command, CommandTable};

pub(crate) use unsupported::unsupported_reason;

/// The commands by group.
static GROUPS: &[&[Command]] = &[
    administration::COMMANDS,
    bitmaps::COMMANDS,
    cluster::COMMANDS,
    connection::COMMANDS,
    generic::COMMANDS,
    geo::COMMANDS,
    hashes::COMMANDS,
    hyperloglog::COMMANDS,
    lists::COMMANDS,
    loading::COMMANDS,
    pubsub::COMMANDS,
    #[cfg(feature = "scripts")]
    scripts::COMMANDS,
    serialization::COMMANDS,
    server::COMMANDS,
    sets::COMMANDS,
    sorted_sets::COMMANDS,
    streams::COMMANDS,
    strings::COMMANDS,
    transactions::COMMANDS,
];

/// Every command of the Redis port.
pub(crate) static COMMANDS: LazyLock<CommandTable> =
    LazyLock::new(|| CommandTable::new(GROUPS.iter().copied().flatten()));

/// The commands that only the Sentinel port has.
pub(crate) static SENTINEL_COMMANDS: LazyLock<CommandTable> =
    LazyLock::new(|| CommandTable::new(sentinel::COMMANDS.iter()));

/// A command lookup that caches its latest result, because most requests name the same command as the
/// previous one.
#[derive(Debug, Default)]
pub(crate) struct CommandFinder {
    latest: Option<(Spelling, &'static Command)>,
}

/// A name as the client wrote it: its length, and its first and last bytes, which together cover it. Comparing
/// these is cheaper than a call of `memcmp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Spelling(usize, (u64, u64));

impl Spelling {
    /// Returns `None` for the few names that are longer than 16 bytes.
    #[inline(always)]
    fn of(name: &[u8]) -> Option<Self> {
        let ends = match name.len() {
            ..4 => (
                u16::from_ne_bytes(*name.first_chunk()?).into(),
                u16::from_ne_bytes(*name.last_chunk()?).into(),
            ),
            4..8 => (
                u32::from_ne_bytes(*name.first_chunk()?).into(),
                u32::from_ne_bytes(*name.last_chunk()?).into(),
            ),
            8..=16 => (u64::from_ne_bytes(*name.first_chunk()?), u64::from_ne_bytes(*name.last_chunk()?)),
            _ => return None,
        };
        Some(Self(name.len(), ends))
    }
}

impl CommandFinder {
    /// Returns the command called `name`, ignoring case.
    #[inline(always)]
    pub(crate) fn find(&mut self, name: &[u8]) -> Option<&'static Command> {
        match self.latest {
            Some((spelling, command)) if Spelling::of(name) == Some(spelling) => Some(command),
            _ => self.look_up(name),
        }
    }

    #[inline(never)]
    fn look_up(&mut self, name: &[u8]) -> Option<&'static Command> {
        let command = COMMANDS.find(name)?;
        self.latest = Spelling::of(name).zip(Some(command));
        Some(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finder_tells_apart_names_that_differ_in_one_byte() {
        let mut finder = CommandFinder::default();
        for command in COMMANDS.all() {
            for at in 0..command.name.len() {
                let mut name = command.name.as_bytes().to_vec();
                assert_eq!(finder.find(&name).map(|found| found.name), Some(command.name));
                name[at] = b'?';
                assert!(finder.find(&name).is_none(), "{}", name.escape_ascii());
            }
        }
    }

    #[test]
    fn rows_are_sorted_complete_and_found_in_any_case() {
        assert!(COMMANDS.all().is_sorted_by(|a, b| a.name < b.name));
        assert_eq!(COMMANDS.all().len(), GROUPS.iter().map(|rows| rows.len()).sum::<usize>());
        for &command in COMMANDS.all() {
            for name in [command.name.to_uppercase(), command.name.to_lowercase()] {
                assert!(std::ptr::eq(COMMANDS.find(name.as_bytes()).unwrap(), command), "{name}");
            }
            assert!(command.action.is_some() || !command.subcommands.is_empty(), "{}", command.name);
            for row in std::iter::once(command).chain(command.subcommands) {
                assert!(
                    !row.summary.is_empty() && !row.group.is_empty() && !row.since.is_empty(),
                    "{}",
                    row.name
                );
                assert!(
                    std::ptr::eq(COMMANDS.find_by_full_name(row.name.as_bytes()).unwrap(), row),
                    "{}",
                    row.name
                );
            }
            for sub in command.subcommands {
                assert!(
                    sub.name.starts_with(&format!("{}|", command.name)) && sub.action.is_some(),
                    "{}",
                    sub.name
                );
            }
        }
        for unknown in ["", "gett", "ge", "client|", "client|nothing", "averyveryverylongcommandname"] {
            assert!(COMMANDS.find_by_full_name(unknown.as_bytes()).is_none(), "{unknown}");
        }
    }
}
