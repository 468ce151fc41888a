//! Commands for read-through loading, where one client loads a missing value for all others.

use super::common::{has_expiry_option, one_key};
use super::cost;
use crate::ports::redis::command::category::{KEYSPACE, STRING};
use crate::ports::redis::command::flag::{DENYOOM, FAST, NO_MULTI, READONLY, WRITE};
use crate::ports::redis::command::{Command, KeyUse, Keys, StrongUse};
use crate::ports::redis::commands::{loading, set_clauses};

pub(super) static COMMANDS: &[Command] = &[
    one_key("rumour.fetch", -2, READONLY | NO_MULTI, STRING)
        .doc(
            "string",
            "7.4.0",
            cost::VALUE,
            "Returns a key's value, or a token that lets this client load it.",
        )
        .never_routed()
        .strong_use(StrongUse::Refused)
        .run(loading::fetch),
    Command::new("rumour.invalidate", -3, WRITE | NO_MULTI, KEYSPACE)
        .doc(
            "server",
            "7.4.0",
            "O(1) for the reply. After a prefix or a pattern, each node checks its N keys in the background.",
            "Invalidates earlier values by tag, key prefix or pattern.",
        )
        .never_routed()
        // A tag or a pattern can match any key, so it needs permission for the empty prefix.
        .key_prefix(|args| if args.at(1).eq_ignore_ascii_case(b"prefix") { args.at(2) } else { b"" })
        .run(loading::invalidate),
    one_key("rumour.release", -4, WRITE | FAST | NO_MULTI, STRING)
        .doc(
            "string",
            "7.4.0",
            cost::CONSTANT,
            "Gives up a load token, optionally reporting a miss or a failure.",
        )
        .never_routed()
        .strong_use(StrongUse::Refused)
        .changes_shared_if(|args| args.get(4).is_some_and(|word| word.eq_ignore_ascii_case(b"nothing")))
        .run(loading::release),
    Command::new("rumour.set", -3, WRITE | DENYOOM | NO_MULTI, STRING)
        .doc("string", "7.4.0", cost::VALUE, "Stores a value with tags, dependencies or a load token.")
        .keys(Keys::ONE)
        .extra_key_positions(set_clauses::parents)
        .key_use(|_, at| if at == 0 { KeyUse::Write } else { KeyUse::Read })
        // Only the node that issued a token knows it.
        .routable_if(set_clauses::has_no_token)
        .strong_use(StrongUse::Refused)
        .sets_expiry(has_expiry_option)
        .event(|_, _| "set")
        .run(loading::set),
    one_key("rumour.tags", -2, READONLY, STRING)
        .doc("string", "7.4.0", cost::ARGUMENTS, "Checks which of the given tags a value has.")
        .never_routed()
        .strong_use(StrongUse::Refused)
        .run(loading::tags),
];
