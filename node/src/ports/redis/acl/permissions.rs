//! One set of permissions: commands, keys and channels. Redis calls it a selector.

use super::RuleError;
use crate::base::database::DATABASES;
use crate::base::{glob, text};

/// The ACL categories of Redis, without those of its bundled modules.
pub(crate) const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];
/// The categories of Redis and its bundled modules of which rumour has no command.
const EMPTY_CATEGORIES: [&str; 9] =
    ["array", "search", "json", "timeseries", "bloom", "cuckoo", "cms", "topk", "tdigest"];
/// The command prefixes of the modules bundled with Redis.
const MODULES: [&str; 11] =
    ["ft", "_ft", "search", "json", "ts", "timeseries", "bf", "cf", "cms", "topk", "tdigest"];
/// The commands of Redis and Valkey, because their users files may name commands that rumour lacks. Other names
/// are rejected, because a misspelt name would forbid nothing.
const REDIS_COMMANDS: &str = include_str!("redis_commands.txt");

/// The kind of access that a request makes to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyAccess {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

impl KeyAccess {
    const BOTH: Self = Self { reads: true, writes: true };

    fn allows(self, wanted: Self) -> bool {
        self.reads >= wanted.reads && self.writes >= wanted.writes
    }
}

/// The parts of a request that permission checks need.
pub(crate) trait Request {
    /// Returns the command name in lower case, such as `get` or `client|id`.
    fn command(&self) -> &str;

    fn is_in(&self, category: &str) -> bool;

    fn first_argument(&self) -> Option<&[u8]>;

    fn keys(&self) -> impl Iterator<Item = (&[u8], KeyAccess)>;

    /// Returns the prefix if the request uses all keys that start with it.
    fn prefix(&self) -> Option<(&[u8], KeyAccess)>;

    /// Returns the channels, each with whether it is a pattern.
    fn channels(&self) -> impl Iterator<Item = (&[u8], bool)>;
}

/// The permission that a request lacks. With several selectors, the refusal from the one that passed the most
/// checks is reported.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    Command,
    Key(Vec<u8>),
    Channel(Vec<u8>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Permissions {
    /// Whether commands that no rule names are allowed.
    all_commands: bool,
    /// The command rules: an allow flag with an `@category`, a command, or a command and its first argument.
    /// The last matching rule applies.
    commands: Vec<(bool, String)>,
    keys: Vec<(Vec<u8>, KeyAccess)>,
    channels: Vec<Vec<u8>>,
}

impl Permissions {
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let lower = String::from_utf8_lossy(rule).to_ascii_lowercase();
        match (lower.as_str(), rule) {
            ("allkeys", _) => self.add_keys(b"*", KeyAccess::BOTH)?,
            ("resetkeys", _) => self.keys.clear(),
            ("allchannels" | "&*", _) => self.channels = vec![b"*".into()],
            ("resetchannels", _) => self.channels.clear(),
            ("allcommands" | "+@all", _) => {
                self.all_commands = true;
                self.commands = Vec::new();
            }
            ("nocommands" | "-@all", _) => {
                self.all_commands = false;
                self.commands = Vec::new();
            }
            // Valkey writes a rule about databases into every line.
            ("alldbs", _) => {}
            ("resetdbs", _) => return Err(RuleError::Databases),
            (rule, _) if rule.starts_with("db=") => check_all_databases(&rule["db=".len()..])?,
            (_, [b'~', pattern @ ..]) => self.add_keys(pattern, KeyAccess::BOTH)?,
            (_, [b'%', rest @ ..]) => {
                let (letters, pattern) = rest.split_at(memchr::memchr(b'~', rest).ok_or(RuleError::Syntax)?);
                let letters = letters.to_ascii_lowercase();
                if letters.is_empty() || !letters.iter().all(|letter| b"rw".contains(letter)) {
                    return Err(RuleError::Syntax);
                }
                self.add_keys(
                    &pattern[1..],
                    KeyAccess { reads: letters.contains(&b'r'), writes: letters.contains(&b'w') },
                )?;
            }
            (_, [b'&', pattern @ ..]) => {
                if !self.channels.iter().any(|known| known == pattern) {
                    self.channels.push(word(pattern)?);
                }
            }
            (_, [sign @ (b'+' | b'-'), name @ ..]) => {
                word(name)?;
                let name = &lower[1..];
                if !is_known(name, *sign == b'+') {
                    return Err(RuleError::UnknownCommand);
                }
                self.commands.retain(|(_, known)| known != name);
                self.commands.push((*sign == b'+', name.to_owned()));
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, pattern: &[u8], access: KeyAccess) -> Result<(), RuleError> {
        if (pattern, access) != (b"*", KeyAccess::BOTH) && self.has_all_keys() {
            // A pattern after `*` would look like a restriction but have no effect.
            return Err(RuleError::AfterAllKeys);
        }
        match self.keys.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, known)) => {
                *known = KeyAccess { reads: known.reads | access.reads, writes: known.writes | access.writes }
            }
            None => self.keys.push((word(pattern)?, access)),
        }
        // This also applies when `%R~*` and `%W~*` add up to `~*`.
        if self.has_all_keys() {
            self.keys.retain(|(known, _)| known == b"*");
        }
        Ok(())
    }

    fn has_all_keys(&self) -> bool {
        self.keys.iter().any(|(pattern, access)| pattern == b"*" && *access == KeyAccess::BOTH)
    }

    pub(super) fn reads_all_keys(&self) -> bool {
        self.keys.iter().any(|(pattern, access)| pattern == b"*" && access.reads)
    }

    pub(super) fn allows_all(&self) -> bool {
        self.all_commands && self.commands.is_empty() && self.has_all_keys() && self.channels == [b"*"]
    }

    pub(super) fn check(&self, request: &impl Request) -> Result<(), Refusal> {
        let rule = self.commands.iter().rfind(|(_, name)| names(name, request));
        if !rule.map_or(self.all_commands, |(allows, _)| *allows) {
            return Err(Refusal::Command);
        }
        if !self.has_all_keys() {
            let patterns = |wanted| {
                self.keys.iter().filter(move |(_, access)| access.allows(wanted)).map(|(pattern, _)| pattern)
            };
            let is_denied = |(key, wanted): &(&[u8], KeyAccess)| {
                !patterns(*wanted).any(|pattern| glob::matches(pattern, key, false))
            };
            // A pattern that ends in a wildcard and matches a prefix also matches every key with that prefix.
            let is_uncovered = |&(prefix, wanted): &(&[u8], KeyAccess)| {
                let mut open =
                    patterns(wanted).filter(|pattern| pattern.ends_with(b"*") && !pattern.ends_with(b"\\*"));
                !open.any(|pattern| {
                    glob::matches(pattern, prefix, false)
                        && glob::matches(pattern, &[prefix, &b"\0"[..]].concat(), false)
                })
            };
            if let Some((key, _)) = request.keys().find(is_denied).or(request.prefix().filter(is_uncovered)) {
                return Err(Refusal::Key(key.into()));
            }
        }
        let denied = request.channels().find(|(name, is_pattern)| !self.allows_channel(name, *is_pattern));
        denied.map_or(Ok(()), |(name, _)| Err(Refusal::Channel(name.into())))
    }

    /// A pattern is allowed only if a rule spells it the same, because it could match more than the rule does.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |rule: &[u8]| if is_pattern { rule == name } else { glob::matches(rule, name, false) };
        self.channels.iter().any(|rule| rule == b"*" || allows(rule))
    }

    /// Returns the command rules, key rules and channel rules, each as a space-separated list.
    pub(crate) fn describe(&self) -> [Vec<u8>; 3] {
        let rule = |allows: bool, name: &str| format!("{}{name}", if allows { '+' } else { '-' });
        let commands = std::iter::once(rule(self.all_commands, "@all"));
        let commands: Vec<String> =
            commands.chain(self.commands.iter().map(|(allows, name)| rule(*allows, name))).collect();
        let key = |(pattern, access): &(Vec<u8>, KeyAccess)| {
            let sign: &[u8] = match (access.reads, access.writes) {
                (true, false) => b"%R~",
                (false, true) => b"%W~",
                _ => b"~",
            };
            [sign, pattern].concat()
        };
        let keys: Vec<Vec<u8>> = self.keys.iter().map(key).collect();
        let channels: Vec<Vec<u8>> =
            self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat()).collect();
        [commands.join(" ").into_bytes(), keys.join(&b' '), channels.join(&b' ')]
    }

    /// Returns the ACL rules that recreate these permissions.
    pub(super) fn rules(&self) -> String {
        let [commands, keys, channels] = self.describe();
        let reset = if channels == b"&*" { Vec::new() } else { b"resetchannels".into() };
        let parts: Vec<Vec<u8>> =
            [keys, reset, channels, commands].into_iter().filter(|part| !part.is_empty()).collect();
        String::from_utf8_lossy(&parts.join(&b' ')).into_owned()
    }
}

/// Checks that `bytes` can be written as one word of a users file and read back unchanged.
pub(super) fn word(bytes: &[u8]) -> Result<Vec<u8>, RuleError> {
    let is_plain = |word: &str| !word.contains(|c: char| text::is_blank(c) || c.is_control());
    str::from_utf8(bytes).is_ok_and(is_plain).then(|| bytes.into()).ok_or(RuleError::Syntax)
}

/// Checks that a list such as `0,1` names every database, so that it restricts nothing.
fn check_all_databases(list: &str) -> Result<(), RuleError> {
    let listed: Result<Vec<u32>, _> = list.split(',').map(str::parse).collect();
    let listed = listed.map_err(|_| RuleError::Syntax)?;
    let has_all = (0..DATABASES).all(|database| listed.contains(&database.into()));
    if has_all { Ok(()) } else { Err(RuleError::Databases) }
}

fn names(rule: &str, request: &impl Request) -> bool {
    if let Some(category) = rule.strip_prefix('@') {
        return request.is_in(category);
    }
    let command = request.command();
    let with_argument = |(name, argument): (&str, &str)| {
        name == command
            && request.first_argument().is_some_and(|first| first.eq_ignore_ascii_case(argument.as_bytes()))
    };
    rule == command
        || command.split_once('|').is_some_and(|(container, _)| container == rule)
        || rule.split_once('|').is_some_and(with_argument)
}

fn is_known(name: &str, allows: bool) -> bool {
    if let Some(category) = name.strip_prefix('@') {
        return CATEGORIES.contains(&category) || EMPTY_CATEGORIES.contains(&category);
    }
    let known = || REDIS_COMMANDS.split_ascii_whitespace();
    let is_listed = |name: &str| known().any(|known| known == name);
    match name.split_once('|') {
        Some((container, _))
            if known().any(|known| known.split_once('|').is_some_and(|(other, _)| other == container)) =>
        {
            is_listed(name)
        }
        Some((command, argument)) if !command.contains('.') => {
            // These commands have subcommands in Redis. Any other command can only be allowed, not denied,
            // with a first argument.
            let has_subcommands =
                ["function", "module", "pubsub", "script", "xgroup", "xinfo"].contains(&command);
            is_listed(command) && !argument.is_empty() && (allows || has_subcommands)
        }
        _ => is_listed(name) || name.split_once('.').is_some_and(|(module, _)| MODULES.contains(&module)),
    }
}
