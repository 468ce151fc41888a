//! The command that only the Sentinel port has. That port also serves the other rows with the flag [`SENTINEL`].

use super::cost;
use crate::ports::redis::command::Command;
use crate::ports::redis::command::flag::{ADMIN, SENTINEL};
use crate::ports::redis::commands::help::help;
use crate::ports::redis::commands::sentinel::{
    check_quorum, failover, master, master_addr, masters, my_id, replicas, sentinels,
};

pub(super) static COMMANDS: &[Command] = &[Command::new("sentinel", -2, SENTINEL, 0)
    .doc("sentinel", "2.8.4", cost::BY_SUBCOMMAND, "Names the node that clients should use.")
    .containing(SUBCOMMANDS)];

const SUBCOMMANDS: &[Command] = &[
    row("sentinel|ckquorum", 3, "Checks that this node reaches a majority.").run(check_quorum),
    Command::new("sentinel|failover", -3, SENTINEL | ADMIN, 0)
        .doc("sentinel", "2.8.4", "O(N) for N members.", "Moves the primary to another member.")
        .run(failover),
    row("sentinel|get-master-addr-by-name", 3, "Returns the host and the port to connect to.")
        .run(master_addr),
    row("sentinel|get-primary-addr-by-name", 3, "Like GET-MASTER-ADDR-BY-NAME.").run(master_addr),
    row("sentinel|help", 2, "Lists the subcommands with their summaries.").introspects(help),
    row("sentinel|master", 3, "Describes the node to connect to.").run(master),
    row("sentinel|masters", 2, "Like MASTER, as a list with one element.").run(masters),
    row("sentinel|myid", 2, "Returns the ID under which the other members list this port.").run(my_id),
    row("sentinel|primaries", 2, "Like MASTERS.").run(masters),
    row("sentinel|primary", 3, "Like MASTER.").run(master),
    row("sentinel|replicas", 3, "Describes the members other than the master.").run(replicas),
    row("sentinel|sentinels", 3, "Describes the Sentinel ports of the other members.").run(sentinels),
    row("sentinel|slaves", 3, "Like REPLICAS.").run(replicas),
];

const fn row(name: &'static str, arity: i8, summary: &'static str) -> Command {
    Command::new(name, arity, SENTINEL, 0).doc("sentinel", "2.8.4", "O(N) for N members.", summary)
}
