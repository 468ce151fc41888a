//! Keyspace notifications for commands. They are derived from how a command has changed its keys, so that no
//! handler needs to report anything.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::engine::Version;
use crate::redis::command::{Command, category, flag};
use crate::redis::protocol::Args;
use crate::redis::session::Session;
use crate::services::pubsub::notifications;

/// An event with the letter of its class.
type Event = (char, &'static str);
const DELETED: Event = ('g', "del");
const EXPIRE: Event = ('g', "expire");

/// The version and the number of elements of each key before a command runs, if the key can be written.
pub(super) struct Before(SmallVec<[Option<(Version, usize)>; 2]>);

impl Before {
    pub(super) fn of(session: &mut Session, command: &Command, args: Args<'_>) -> Self {
        let events = session.engine.pubsub().events();
        if command.has(flag::READONLY) && command.categories & category::SCRIPTING == 0 && events.has('m') {
            for key in command.key_args(args) {
                if session.engine.serves(key) && !session.engine.shows(key) {
                    notifications(events, 'm', "keymiss", key).for_each(|message| session.notify(message));
                }
            }
        }
        let written = command.key_args(args).filter(|_| command.has(flag::WRITE));
        Self(
            written
                .map(|key| Some((session.engine.version(key).ok()?, session.engine.elements(key))))
                .collect(),
        )
    }

    /// Buffers the notifications for the keys that the command has changed.
    pub(super) fn notify(self, session: &mut Session, command: &Command, args: Args<'_>) {
        let (setting, mut keys) =
            (session.engine.pubsub().events(), Vec::from_iter(command.key_args(args).enumerate()));
        let is_rotation = is_list_move(command) && args.at(1) == args.at(2);
        if is_list_move(command) {
            // The element is pushed before it is popped.
            keys.reverse();
        }
        let mut reported = BTreeSet::new();
        for (at, key) in keys {
            let (Some(Some((before, elements))), Ok(after)) = (self.0.get(at), session.engine.version(key))
            else {
                continue;
            };
            let is_repeated = !reported.insert(key) && !is_rotation;
            if *before == after || !before.visible && !after.visible || is_repeated {
                continue;
            }
            let created = (!before.visible).then_some(('n', "new"));
            // Only `XADD` needs this: it has also trimmed if the stream has not grown.
            let has_shrunk = before.visible && session.engine.elements(key) <= *elements;
            for (class, event) in
                created.into_iter().chain(events(command, args, at, after.visible, has_shrunk))
            {
                notifications(setting, class, event, key).for_each(|message| session.notify(message));
            }
        }
    }
}

fn is_list_move(command: &Command) -> bool {
    matches!(command.name, "lmove" | "blmove" | "rpoplpush" | "brpoplpush")
}

/// Returns the events for the key of index `at`, which the command has changed.
fn events(
    command: &Command,
    args: Args<'_>,
    at: usize,
    exists: bool,
    has_shrunk: bool,
) -> impl Iterator<Item = Event> + use<> {
    let has = |from: usize, options: &[&str]| {
        args.from(from).any(|word| options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes())))
    };
    let class = match command.categories {
        categories if categories & category::LIST != 0 => 'l',
        categories if categories & category::SET != 0 => 's',
        categories if categories & category::HASH != 0 => 'h',
        categories if categories & (category::SORTED_SET | category::GEO) != 0 => 'z',
        categories if categories & category::STREAM != 0 => 't',
        categories if categories & category::KEYSPACE != 0 => 'g',
        _ => '$',
    };
    let name = name_of_event(command.name, args, at, has);
    let sets_expiry = match command.name {
        "set" | "rumour.set" => has(3, &["ex", "px", "exat", "pxat"]),
        name => matches!(name, "setex" | "psetex"),
    };
    let removes_elements = !command.stores_result && "lshz".contains(class) && name != "sortstore";
    let (first, second) = match exists {
        true if name == "xadd" && has_shrunk => ((class, name), Some((class, "xtrim"))),
        true if matches!(name, "expire" | "persist") => ((EXPIRE.0, name), None),
        true => ((class, name), sets_expiry.then_some(EXPIRE)),
        false if name.ends_with("_from") => ((class, name), None),
        false if removes_elements => ((class, if name == "hexpire" { "hdel" } else { name }), Some(DELETED)),
        false => (DELETED, None),
    };
    std::iter::once(first).chain(second)
}

fn name_of_event(
    name: &'static str,
    args: Args<'_>,
    at: usize,
    has: impl Fn(usize, &[&str]) -> bool,
) -> &'static str {
    let is =
        |from_end: usize, word: &str| args.at(args.len() - from_end).eq_ignore_ascii_case(word.as_bytes());
    // The side follows the keys, and may be followed by `COUNT n`.
    let pops = |side: &str| is(1, side) || is(2, "count") && is(3, side);
    match name {
        "setex" | "psetex" | "setnx" | "mset" | "msetnx" | "getset" | "bitop" | "cl.throttle"
        | "rumour.set" => "set",
        "incr" | "decr" | "decrby" => "incrby",
        "bitfield" => "setbit",
        "pfmerge" => "pfadd",
        "getex" if has(2, &["persist"]) => "persist",
        "getex" | "pexpire" | "expireat" | "pexpireat" => "expire",
        "rename" | "renamenx" => ["rename_from", "rename_to"][at.min(1)],
        "move" => ["move_from", "move_to"][at.min(1)],
        "copy" => "copy_to",
        "sort" => "sortstore",
        "lpushx" => "lpush",
        "rpushx" => "rpush",
        "blpop" => "lpop",
        "brpop" => "rpop",
        "rpoplpush" | "brpoplpush" => ["rpop", "lpush"][at.min(1)],
        "lmove" | "blmove" if args.at(3 + at).eq_ignore_ascii_case(b"left") => ["lpop", "lpush"][at.min(1)],
        "lmove" | "blmove" => ["rpop", "rpush"][at.min(1)],
        "lmpop" | "blmpop" if pops("left") => "lpop",
        "lmpop" | "blmpop" => "rpop",
        "smove" => ["srem", "sadd"][at.min(1)],
        "hsetnx" | "hmset" => "hset",
        "hpexpire" | "hexpireat" | "hpexpireat" => "hexpire",
        "zadd" if has(2, &["incr"]) => "zincr",
        "zincrby" => "zincr",
        "geoadd" => "zadd",
        "georadius" | "georadiusbymember" => "georadiusstore",
        "zmpop" | "bzmpop" if pops("min") => "zpopmin",
        "bzpopmin" => "zpopmin",
        "zmpop" | "bzmpop" | "bzpopmax" => "zpopmax",
        name => name,
    }
}
