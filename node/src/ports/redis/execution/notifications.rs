//! Keyspace notifications for commands. They are derived from how a command has changed its keys, so that no
//! handler needs to report anything.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::engine::Version;
use crate::ports::redis::command::{Command, category, flag};
use crate::ports::redis::protocol::Args;
use crate::ports::redis::session::Session;
use crate::protocols::pubsub::notifications;

/// An event with the letter of its class.
type Event = (char, &'static str);
const DELETED: Event = ('g', "del");
const EXPIRE: Event = ('g', "expire");

/// The version and the number of elements of each key before a command runs, if the key can be written.
pub(super) struct Before(SmallVec<Option<(Version, usize)>, 2>);

impl Before {
    pub(super) fn of(session: &mut Session, command: &Command, args: Args<'_>) -> Self {
        let events = session.engine.pubsub().events();
        if command.has(flag::READONLY) && command.categories & category::SCRIPTING == 0 && events.has('m') {
            for key in command.key_args(args) {
                if session.engine.serves_key(key) && !session.engine.shows(key) {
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
        let setting = session.engine.pubsub().events();
        let mut keys = Vec::from_iter(command.key_args(args).enumerate());
        let is_rotation = command.has(flag::MOVES_ELEMENT) && args.at(1) == args.at(2);
        if command.has(flag::MOVES_ELEMENT) {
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
            let has_expired = !after.visible && session.engine.replica().signals.has_deferred(key);
            let exists = after.visible || has_expired;
            if *before == after && !has_expired || !before.visible && !exists || is_repeated {
                continue;
            }
            let created = (!before.visible).then_some(('n', "new"));
            // Only `XADD` needs this: it has also trimmed if the stream has not grown.
            let has_shrunk = before.visible && session.engine.elements(key) <= *elements;
            for (class, event) in created.into_iter().chain(events(command, args, at, exists, has_shrunk)) {
                notifications(setting, class, event, key).for_each(|message| session.notify(message));
            }
        }
    }
}

/// Returns the events for the key of index `at`, which the command has changed.
fn events(
    command: &Command,
    args: Args<'_>,
    at: usize,
    exists: bool,
    has_shrunk: bool,
) -> impl Iterator<Item = Event> + use<> {
    let class = match command.categories {
        categories if categories & category::LIST != 0 => 'l',
        categories if categories & category::SET != 0 => 's',
        categories if categories & category::HASH != 0 => 'h',
        categories if categories & (category::SORTED_SET | category::GEO) != 0 => 'z',
        categories if categories & category::STREAM != 0 => 't',
        categories if categories & category::KEYSPACE != 0 => 'g',
        _ => '$',
    };
    let name = command.event.map_or(command.name, |name| name(args, at));
    let removes_elements = !command.stores_result && "lshz".contains(class) && name != "sortstore";
    let (first, second) = if exists {
        if name == "xadd" && has_shrunk {
            ((class, name), Some((class, "xtrim")))
        } else if matches!(name, "expire" | "persist") {
            ((EXPIRE.0, name), None)
        } else if class == 'h' {
            ((class, name), (command.sets_expiry)(args).then_some((class, "hexpire")))
        } else {
            ((class, name), (command.sets_expiry)(args).then_some(EXPIRE))
        }
    } else if name.ends_with("_from") {
        ((class, name), None)
    } else if removes_elements {
        ((class, if name == "hexpire" { "hdel" } else { name }), Some(DELETED))
    } else {
        (DELETED, None)
    };
    std::iter::once(first).chain(second).filter(|(_, name)| !name.is_empty())
}
