//! Commands with which clients load what is not in the cache, one for all.

use crate::redis::command::category::{KEYSPACE, STRING};
use crate::redis::command::flag::{DENYOOM, FAST, NO_MULTI, READONLY, WRITE};
use crate::redis::command::{Command, Keys};
use crate::redis::commands::{loading, set_clauses};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("rumour.fetch", -2, READONLY | NO_MULTI, STRING)
        .doc(
            "string",
            "7.4.0",
            "O(1)",
            "Returns the value of a key, or the leave to load it for all who ask.",
        )
        .keys(Keys::ONE)
        .run(loading::fetch),
    Command::new("rumour.invalidate", -3, WRITE | NO_MULTI, KEYSPACE)
        .doc(
            "server",
            "7.4.0",
            "O(1)",
            "Hides all that was written before and has a tag, or whose key begins like this or matches a pattern.",
        )
        .run(loading::invalidate),
    Command::new("rumour.release", -4, WRITE | FAST | NO_MULTI, STRING)
        .doc(
            "string",
            "7.4.0",
            "O(1)",
            "Gives back the leave to load a key, or says that there is nothing to load, or that it failed.",
        )
        .keys(Keys::ONE)
        .run(loading::release),
    Command::new("rumour.set", -3, WRITE | DENYOOM | NO_MULTI, STRING)
        .doc(
            "string",
            "7.4.0",
            "O(1)",
            "Sets the value of a key that was loaded, unless the key has changed since.",
        )
        .keys(Keys::ONE)
        .further_keys(set_clauses::parents)
        .run(loading::set),
    Command::new("rumour.tags", -2, READONLY, STRING)
        .doc("string", "7.4.0", "O(N) where N is the number of tags", "Returns which tags a value has.")
        .keys(Keys::ONE)
        .run(loading::tags),
];
