//! Commands for user management and server diagnostics.

use super::common::{ALL_NODES, ANYWHERE, UNORDERED, UNSTABLE, container, help};
use super::cost;
use crate::ports::redis::command::flag::{ADMIN, CONFIDENTIAL, NOSCRIPT, READONLY};
use crate::ports::redis::command::{Command, Keys};
use crate::ports::redis::commands::server::{acl, diagnostics};

const GROUP: &str = "server";

pub(super) static COMMANDS: &[Command] = &[
    container("acl", GROUP, "6.0.0", "Manages the users of this node and their permissions.").containing(ACL),
    container("latency", GROUP, "2.8.13", "Reports command execution times.").containing(LATENCY),
    container("memory", GROUP, "4.0.0", "Reports memory use.").containing(MEMORY),
    container("module", GROUP, "4.0.0", "Lets clients find out that there are no modules.")
        .containing(MODULE),
    Command::new("monitor", 1, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "1.0.0", cost::CONSTANT, "Streams the commands that this node executes for its clients.")
        .run(diagnostics::monitor),
];

const ACL: &[Command] = &[
    Command::new("acl|cat", -2, ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::COMMANDS, "Lists the permission categories, or the commands in one.")
        .introspects(acl::categories),
    Command::new("acl|deluser", -3, ADMIN | ANYWHERE, 0)
        .doc(
            GROUP,
            "6.0.0",
            cost::USERS,
            "Deletes users and disconnects their clients; refused in a cluster.",
        )
        .run(acl::delete_users),
    Command::new("acl|genpass", -2, ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::CONSTANT, "Returns a random password.")
        .run(acl::generate_password),
    Command::new("acl|getuser", 3, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::RULES, "Returns one user's flags and permissions.")
        .run(acl::get_user),
    help("acl|help", 0),
    Command::new("acl|list", 2, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::USERS, "Lists every user with its rules.")
        .run(acl::list),
    Command::new("acl|load", 2, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::USERS, "Replaces all users with those in the users file.")
        .run(acl::load),
    Command::new("acl|log", -2, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::LOG, "Lists or clears recently denied commands and logins.")
        .run(acl::log),
    Command::new("acl|save", 2, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::USERS, "Writes all users to the users file.")
        .run(acl::save),
    Command::new("acl|setuser", -3, ADMIN | ANYWHERE | CONFIDENTIAL, 0)
        .doc(
            GROUP,
            "6.0.0",
            cost::RULES,
            "Applies rules to a user, creating it if needed; refused in a cluster.",
        )
        .run(acl::set_user),
    Command::new("acl|users", 2, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::USERS, "Lists the user names.")
        .run(acl::users),
    Command::new("acl|whoami", 2, ANYWHERE, 0)
        .doc(GROUP, "6.0.0", cost::CONSTANT, "Returns the name of this connection's user.")
        .run(acl::who_am_i),
];

const LATENCY: &[Command] = &[
    help("latency|help", 0),
    Command::new("latency|histogram", -2, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "7.0.0", cost::COMMANDS, "Returns execution times per command, in power-of-two buckets.")
        .tips(&[UNSTABLE, ALL_NODES, "response_policy:special"])
        .run(diagnostics::histogram),
    Command::new("latency|latest", 2, ADMIN | ANYWHERE, 0)
        .doc(GROUP, "2.8.13", cost::CONSTANT, "Returns an empty list: rumour records no latency events.")
        .tips(&[UNSTABLE, ALL_NODES, "response_policy:special"])
        .run(diagnostics::latest),
];

const MEMORY: &[Command] = &[
    help("memory|help", 0),
    Command::new("memory|usage", -3, READONLY, 0)
        .doc(GROUP, "4.0.0", cost::CONSTANT, "Estimates how many bytes a key takes on this node.")
        .keys(Keys::SECOND)
        .reads_metadata()
        .run(diagnostics::memory_usage),
];

const MODULE: &[Command] = &[
    help("module|help", 0),
    Command::new("module|list", 2, ADMIN | NOSCRIPT, 0)
        .doc(GROUP, "4.0.0", cost::CONSTANT, "Always replies with an empty array.")
        .tips(&[UNORDERED])
        .run(diagnostics::modules),
];
