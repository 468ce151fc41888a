//! The ACL permissions that a request needs.

use crate::base::database::name_of;
use crate::ports::redis::acl::{KeyAccess, Refusal, Request};
use crate::ports::redis::command::{Channels, Command, KeyUse, TargetDatabase, flag};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult};
use crate::ports::redis::server_state::RedisStats;
use crate::ports::redis::session::Session;

/// Checks the user's permissions for a request. A denial is counted and added to the ACL log.
pub(super) fn authorize(session: &Session, command: &'static Command, args: Args<'_>) -> CommandResult {
    if command.has(flag::NO_AUTH) {
        return Ok(());
    }
    let request = Asked { command, args };
    let Err(refusal) = session.user.check(&request) else { return check_patterns(session, &request) };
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

/// Like [`authorize`], without recording a denial.
pub(super) fn is_permitted(session: &Session, command: &'static Command, args: Args<'_>) -> bool {
    session.user.check(&Asked { command, args }).is_ok()
}

/// Checks the key patterns of `SORT`. Its handler cannot, because it may run at a node that does not know the user.
fn check_patterns(session: &Session, request: &Asked<'_>) -> CommandResult {
    match (request.command.pattern_option)(request.args) {
        Some(option) if !session.user.may_read_all_keys(request) => Err(CommandError::Other(format!(
            "{option} option of SORT denied due to insufficient ACL permissions."
        ))),
        _ => Ok(()),
    }
}

struct Asked<'a> {
    command: &'static Command,
    args: Args<'a>,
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
        let repeats_name = self.command.target_database == Some(TargetDatabase::InArgument);
        let keys = self.command.key_args(self.args).take(if repeats_name { 1 } else { usize::MAX });
        keys.enumerate().map(|(at, key)| {
            let key_use = self.command.use_of_key(self.args, at);
            let reads = matches!(key_use, KeyUse::Read | KeyUse::ReadWrite);
            (name_of(key), KeyAccess { reads, writes: matches!(key_use, KeyUse::Write | KeyUse::ReadWrite) })
        })
    }

    fn prefix(&self) -> Option<(&[u8], KeyAccess)> {
        let find = self.command.key_prefix?;
        let writes = self.command.has(flag::WRITE);
        Some((find(self.args), KeyAccess { reads: !writes, writes }))
    }

    fn channels(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let (count, are_patterns) = match self.command.channels {
            Some(Channels::Published) => (1, false),
            Some(Channels::Subscribed) => (usize::MAX, false),
            Some(Channels::Patterns) => (usize::MAX, true),
            None => (0, false),
        };
        self.args.from(1).take(count).map(move |channel| (channel, are_patterns))
    }
}

#[cfg(test)]
mod tests {
    use crate::ports::redis::acl::User;
    use crate::ports::redis::command_table::COMMANDS;

    #[test]
    fn every_command_can_be_forbidden_by_name() {
        for name in COMMANDS.names() {
            assert!(User::new("a").with([format!("-{name}").as_bytes()]).is_ok(), "{name}");
        }
    }
}
