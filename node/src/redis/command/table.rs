//! Command lookup by name.

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

use super::Command;
use crate::redis::protocol::Args;

/// The maximum length of a command name, in bytes.
const NAME_BYTES_LIMIT: usize = 32;

/// All commands, indexed and sorted by name.
pub(crate) struct CommandTable {
    by_name: HashTable<&'static Command>,
    sorted: Vec<&'static Command>,
}

impl CommandTable {
    pub(crate) fn new(commands: impl Iterator<Item = &'static Command>) -> Self {
        let mut sorted: Vec<_> = commands.collect();
        sorted.sort_unstable_by_key(|command| command.name);
        let mut by_name = HashTable::with_capacity(sorted.len());
        for command in &sorted {
            let hash = |command: &&Command| xxh3_64(command.name.as_bytes());
            by_name.insert_unique(hash(command), *command, hash);
        }
        Self { by_name, sorted }
    }

    /// Returns all commands sorted by name, without subcommands.
    pub(crate) fn all(&self) -> &[&'static Command] {
        &self.sorted
    }

    /// Returns all commands, each followed by its subcommands.
    pub(crate) fn with_subcommands(&self) -> impl Iterator<Item = &'static Command> {
        self.sorted.iter().flat_map(|&command| std::iter::once(command).chain(command.subcommands))
    }

    /// Returns the names of all commands and subcommands.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.with_subcommands().map(|command| command.name)
    }

    /// Returns the command called `name`, ignoring case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&'static Command> {
        let mut lower = [0; NAME_BYTES_LIMIT];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.by_name.find(xxh3_64(lower), |command| command.name.as_bytes() == lower).copied()
    }

    /// Returns the command called `name`, or the subcommand if written as `container|name`, ignoring case.
    pub(crate) fn find_by_full_name(&self, name: &[u8]) -> Option<&'static Command> {
        match name.iter().position(|&byte| byte == b'|') {
            None => self.find(name),
            Some(bar) => self.find(&name[..bar])?.subcommand(&name[bar + 1..]),
        }
    }

    /// Returns the command or subcommand that a request names.
    pub(crate) fn named(&self, args: Args<'_>) -> Option<&'static Command> {
        let command = self.find(args.get(0)?)?;
        match args.get(1).filter(|_| !command.subcommands.is_empty()) {
            Some(name) => command.subcommand(name),
            None => Some(command),
        }
    }
}
