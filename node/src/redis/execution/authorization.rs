//! The ACL permissions that a request needs.

use crate::base::database::name_of;
use crate::redis::acl::{KeyAccess, Refusal, Request};
use crate::redis::command::{Command, flag};
use crate::redis::protocol::{Args, CommandError};
use crate::redis::server_state::RedisStats;
use crate::redis::session::Session;

/// Commands that return a key's metadata but not its content. As in Redis, any permission for the key is
/// enough.
const METADATA_COMMANDS: [&str; 15] = [
    "exists",
    "hexists",
    "hlen",
    "hstrlen",
    "memory|usage",
    "object|encoding",
    "object|freq",
    "object|idletime",
    "object|refcount",
    "scard",
    "sismember",
    "strlen",
    "touch",
    "type",
    "zcard",
];
/// Commands that write a key and also return or move its content.
const READ_WRITE_COMMANDS: [&str; 18] = [
    "decr",
    "decrby",
    "getdel",
    "getex",
    "getset",
    "hincrby",
    "hincrbyfloat",
    "incr",
    "incrby",
    "incrbyfloat",
    "move",
    "rename",
    "renamenx",
    "smove",
    "spop",
    "zincrby",
    "zpopmax",
    "zpopmin",
];

/// Checks the user's permissions for a request. A denial is counted and added to the ACL log.
pub(super) fn authorize(
    session: &Session,
    command: &'static Command,
    args: Args<'_>,
) -> Result<(), CommandError> {
    if command.has(flag::NO_AUTH) {
        return Ok(());
    }
    let Err(refusal) = session.user.check(&Asked { command, args }) else { return Ok(()) };
    let (reason, object, error) = match &refusal {
        Refusal::Command => (
            "command",
            command.name.as_bytes(),
            CommandError::CommandDenied { user: session.user.name.clone(), command: command.name },
        ),
        Refusal::Key(key) => ("key", &key[..], CommandError::Denied("key")),
        Refusal::Channel(channel) => ("channel", &channel[..], CommandError::Denied("channel")),
    };
    RedisStats::add(&session.server.stats.denied, 1);
    session.log_denial(reason, object, session.user.name.as_bytes());
    Err(error)
}

struct Asked<'a> {
    command: &'static Command,
    args: Args<'a>,
}

impl Asked<'_> {
    /// Returns the access that the request makes to its key with index `at`.
    fn access(&self, at: usize) -> KeyAccess {
        let (name, has) = (self.command.name, |from, word: &[u8]| {
            self.args.from(from).any(|arg| arg.eq_ignore_ascii_case(word))
        });
        let (reads, writes) = match name {
            _ if !self.command.has(flag::WRITE) => {
                (name != "watch" && !METADATA_COMMANDS.contains(&name), false)
            }
            "copy" => (at == 0, at > 0),
            _ if self.command.stores_result || name == "rumour.set" => (at > 0, at == 0),
            "rename" | "renamenx" | "smove" if at > 0 => (false, true),
            "set" => (has(3, b"get") || has(3, b"ifeq") || has(3, b"ifne"), true),
            "delex" => (self.args.len() > 2, true),
            "zadd" => (has(2, b"incr"), true),
            _ => (READ_WRITE_COMMANDS.contains(&name), true),
        };
        KeyAccess { reads, writes }
    }
}

impl Request for Asked<'_> {
    fn command(&self) -> &str {
        self.command.name
    }

    fn is_in(&self, category: &str) -> bool {
        self.command.category_names().any(|name| name[1..] == *category)
    }

    fn first_argument(&self) -> Option<&[u8]> {
        self.args.get(1).map(name_of)
    }

    fn keys(&self) -> impl Iterator<Item = (&[u8], KeyAccess)> {
        // The second key of `MOVE` is the same name in another database.
        let keys =
            self.command.key_args(self.args).take(if self.command.name == "move" { 1 } else { usize::MAX });
        keys.enumerate().map(|(at, key)| (name_of(key), self.access(at)))
    }

    fn prefix(&self) -> Option<&[u8]> {
        // A tag or a pattern can match any key, so it needs permission for the empty prefix.
        let prefix = || if self.args.at(1).eq_ignore_ascii_case(b"prefix") { self.args.at(2) } else { b"" };
        (self.command.name == "rumour.invalidate").then(prefix)
    }

    fn channels(&self) -> impl Iterator<Item = &[u8]> {
        self.args.from(if self.command.name == "subscribe" { 1 } else { self.args.len() })
    }
}

#[cfg(test)]
mod tests {
    use crate::redis::acl::User;
    use crate::redis::command_table::COMMANDS;

    #[test]
    fn every_command_can_be_forbidden_by_name() {
        for name in COMMANDS.names() {
            assert!(User::new("a").with([format!("-{name}").as_bytes()]).is_ok(), "{name}");
        }
    }
}
