//! Rewrites requests for the client's database. Keys in every database except 0 are stored with a prefix.

use std::borrow::Cow;

use crate::base::database::{NO_DATABASE, RESERVED, key_in};
use crate::ports::redis::command::{TargetDatabase, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::commands::arguments::database_index;
use crate::ports::redis::commands::generic::copy::CopyOptions;
use crate::ports::redis::protocol::{Args, CommandError, OwnedArgs};

/// Returns the request rewritten for `database`, or `None` if it needs no rewriting.
#[inline(always)]
pub(super) fn in_database(args: Args<'_>, database: u8) -> Result<Option<OwnedArgs>, CommandError> {
    let name = args.at(0);
    let first = Some(&RESERVED[0]);
    // Comparing the names of the commands with a target database spares all other requests a lookup.
    let may_name_another = name.len() == 4
        && (name.eq_ignore_ascii_case(b"copy") && args.len() > 3 || name.eq_ignore_ascii_case(b"move"));
    if database == 0 && !may_name_another && args.from(1).all(|argument| argument.first() != first) {
        return Ok(None);
    }
    rewrite(args, database)
}

fn rewrite(args: Args<'_>, database: u8) -> Result<Option<OwnedArgs>, CommandError> {
    let Some(command) = COMMANDS.named(args).filter(|it| it.accepts(args.len()) && !it.has(flag::PUBSUB))
    else {
        return Ok(None);
    };
    let places: Vec<usize> = command.key_positions(args).collect();
    // `COPY` and `MOVE` may have a target key in another database.
    let target = match command.target_database {
        // Invalid options are reported later, when `COPY` is executed.
        Some(TargetDatabase::InOption) => CopyOptions::parse(args)
            .ok()
            .and_then(|options| options.database)
            .map(|target| (target, args.at(2))),
        Some(TargetDatabase::InArgument) => Some(match database_index(args.at(2)) {
            Ok(target) => (target, args.at(1)),
            Err(_) => (NO_DATABASE, args.at(2)),
        }),
        None => None,
    };
    let here = places.iter().map(|place| (database, args.at(*place)));
    if here.chain(target).any(|(database, name)| database == 0 && name.starts_with(RESERVED)) {
        return Err(CommandError::ReservedKey);
    }
    if database == 0 && target.is_none() {
        return Ok(None);
    }
    let mut words: Vec<Cow<'_, [u8]>> = args.from(0).map(Cow::from).collect();
    for place in places {
        words[place] = key_in(database, args.at(place));
    }
    if let Some((database, name)) = target {
        words[2] = key_in(database, name);
    }
    Ok(Some(OwnedArgs::of(&words)))
}

/// Rewrites a sequence of requests for `database`, stopping at the first that is rejected.
pub(super) fn all_in_database<'a>(requests: impl Iterator<Item = Args<'a>>, database: u8) -> Vec<OwnedArgs> {
    let rewritten =
        |args: Args<'a>| Some(in_database(args, database).ok()?.unwrap_or_else(|| args.to_owned()));
    requests.map_while(rewritten).collect()
}
