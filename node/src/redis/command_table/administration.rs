//! Commands about users, and those that look into the server.

use super::common::{ALL_NODES, ANYWHERE, UNSTABLE, help};
use crate::redis::command::flag::{ADMIN, READONLY};
use crate::redis::command::{Command, Keys};
use crate::redis::commands::server::{acl, diagnostics};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("acl", -2, 0, 0)
        .doc("server", "6.0.0", "Depends on subcommand.", "A container for commands about users.")
        .containing(ACL),
    Command::new("latency", -2, 0, 0)
        .doc("server", "2.8.13", "Depends on subcommand.", "A container for commands about latency.")
        .containing(LATENCY),
    Command::new("memory", -2, 0, 0)
        .doc("server", "4.0.0", "Depends on subcommand.", "A container for commands about memory.")
        .containing(MEMORY),
    Command::new("monitor", 1, ADMIN | ANYWHERE, 0)
        .doc("server", "1.0.0", "O(1)", "Shows the requests of all clients of this node.")
        .run(diagnostics::monitor),
];

const ACL: &[Command] = &[
    Command::new("acl|cat", -2, ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Returns the categories, or the commands of one.")
        .introspects(acl::categories),
    Command::new("acl|deluser", -3, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Removes users, and closes their connections.")
        .run(acl::delete_users),
    Command::new("acl|genpass", -2, ANYWHERE, 0)
        .doc("server", "6.0.0", "O(1)", "Returns a random password.")
        .run(acl::generate_password),
    Command::new("acl|getuser", 3, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Describes a user.")
        .run(acl::get_user),
    help("acl|help", 0),
    Command::new("acl|list", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Returns the rules of all users.")
        .run(acl::list),
    Command::new("acl|load", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Replaces the users by those of the users file.")
        .run(acl::load),
    Command::new("acl|log", -2, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Returns what was refused lately.")
        .run(acl::log),
    Command::new("acl|save", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Writes the users file.")
        .run(acl::save),
    Command::new("acl|setuser", -3, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Makes or changes a user.")
        .run(acl::set_user),
    Command::new("acl|users", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "6.0.0", "O(N)", "Returns the names of all users.")
        .run(acl::users),
    Command::new("acl|whoami", 2, ANYWHERE, 0)
        .doc("server", "6.0.0", "O(1)", "Returns the user of the connection.")
        .run(acl::who_am_i),
];

const LATENCY: &[Command] = &[
    help("latency|help", 0),
    Command::new("latency|histogram", -2, ADMIN | ANYWHERE, 0)
        .doc("server", "7.0.0", "O(N)", "Returns how long commands took to execute.")
        .tips(&[UNSTABLE, ALL_NODES, "response_policy:special"])
        .run(diagnostics::histogram),
    Command::new("latency|latest", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "2.8.13", "O(1)", "Returns no events: this server has no latency monitor.")
        .tips(&[UNSTABLE, ALL_NODES, "response_policy:special"])
        .run(diagnostics::latest),
];

const MEMORY: &[Command] = &[
    help("memory|help", 0),
    Command::new("memory|usage", -3, READONLY, 0)
        .doc("server", "4.0.0", "O(1)", "Returns about how many bytes a key takes.")
        .keys(Keys::SECOND)
        .run(diagnostics::memory_usage),
];
