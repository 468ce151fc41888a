//! A request as `MONITOR` and the slow log show it.

use std::borrow::Cow;

use crate::base::database::{NO_DATABASE, database_of, database_prefix, name_of};
use crate::ports::redis::command::{Command, TargetDatabase};
use crate::ports::redis::protocol::{Args, OwnedArgs};

/// Undoes [`in_database`](super::databases::in_database) and hides credentials.
pub(super) fn for_display(command: &Command, args: Args<'_>) -> OwnedArgs {
    let mut words: Vec<Cow<'_, [u8]>> = args.from(0).map(Cow::from).collect();
    for place in command.key_positions(args) {
        words[place] = name_of(args.at(place)).into();
    }
    if command.target_database == Some(TargetDatabase::InArgument) && command.accepts(args.len()) {
        words[2] = match args.at(2).strip_prefix(&database_prefix(NO_DATABASE)[..]) {
            Some(invalid_index) => invalid_index.into(),
            None => database_of(args.at(2)).to_string().into_bytes().into(),
        };
    }
    for place in (1..args.len()).filter(|place| (command.is_credential)(args, *place)) {
        words[place] = b"(redacted)"[..].into();
    }
    OwnedArgs::of(&words)
}
