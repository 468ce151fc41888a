//! Command lookup by name.

use hashbrown::HashTable;

use super::Command;
use crate::ports::redis::protocol::Args;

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
            let hash = |command: &&Command| hash_ignoring_case(command.name.as_bytes());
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
        if name.len() > NAME_BYTES_LIMIT {
            return None;
        }
        let is_named = |command: &&Command| command.name.as_bytes().eq_ignore_ascii_case(name);
        self.by_name.find(hash_ignoring_case(name), is_named).copied()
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

/// Hashes a name without a copy in lower case. The table is fixed, so clients cannot cause collisions in it.
fn hash_ignoring_case(name: &[u8]) -> u64 {
    const CASE_BIT: u8 = b'a' ^ b'A';
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let hash =
        name.iter().fold(0_u64, |hash, byte| (hash ^ u64::from(*byte | CASE_BIT)).wrapping_mul(MULTIPLIER));
    // The table chooses a bucket by the low bits, which a product mixes least.
    hash ^ (hash >> 32)
}
