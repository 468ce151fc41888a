//! The ACL permissions that a request needs.

use crate::base::database::name_of;
use crate::redis::acl::{KeyAccess, Refusal, Request};
use crate::redis::command::{Command, KeyUse, flag};
use crate::redis::protocol::{Args, CommandError};
use crate::redis::server_state::RedisStats;
use crate::redis::session::Session;

/// Checks the user's permissions for a request. A denial is counted and added to the ACL log.
pub(super) fn authorize(
    session: &Session,
    command: &'static Command,
    args: Args<'_>,
) -> Result<(), CommandError> {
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
#[cfg(feature = "scripts")]
pub(super) fn is_permitted(session: &Session, command: &'static Command, args: Args<'_>) -> bool {
    session.user.check(&Asked { command, args }).is_ok()
}

/// Checks the key patterns of `SORT`. Its handler cannot, because it may run at a node that does not know the user.
fn check_patterns(session: &Session, request: &Asked<'_>) -> Result<(), CommandError> {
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
        let keys =
            self.command.key_args(self.args).take(if self.command.name == "move" { 1 } else { usize::MAX });
        keys.enumerate().map(|(at, key)| {
            let key_use = self.command.use_of_key(self.args, at);
            let reads = matches!(key_use, KeyUse::Read | KeyUse::ReadWrite);
            (name_of(key), KeyAccess { reads, writes: matches!(key_use, KeyUse::Write | KeyUse::ReadWrite) })
        })
    }

    fn prefix(&self) -> Option<&[u8]> {
        // A tag or a pattern can match any key, so it needs permission for the empty prefix.
        let prefix = || if self.args.at(1).eq_ignore_ascii_case(b"prefix") { self.args.at(2) } else { b"" };
        (self.command.name == "rumour.invalidate").then(prefix)
    }

    fn channels(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let (name, channels) = (self.command.name, self.args.from(1));
        let count = match name {
            "subscribe" | "psubscribe" | "ssubscribe" => usize::MAX,
            "publish" | "spublish" => 1,
            _ => 0,
        };
        channels.take(count).map(move |channel| (channel, name == "psubscribe"))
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
