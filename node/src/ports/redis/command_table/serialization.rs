//! Commands about serialized values.

use super::common::{UNSTABLE, one_key};
use super::cost;
use crate::ports::redis::command::category::{DANGEROUS, KEYSPACE};
use crate::ports::redis::command::flag::{DECODES_VALUE, DENYOOM, NO_MULTI, NOSCRIPT, READONLY, WRITE};
use crate::ports::redis::command::{Command, StrongUse};
use crate::ports::redis::commands::serialization::{dump, export, restore};

pub(super) static COMMANDS: &[Command] = &[
    one_key("dump", 2, READONLY, KEYSPACE)
        .doc("generic", "2.6.0", cost::VALUE, "Encodes a value for RESTORE, in the format of Redis.")
        .tips(&[UNSTABLE])
        .reads_all(true)
        .run(dump::dump),
    // The payload may hold a list or a stream, whose writes are always routed.
    one_key("restore", -4, WRITE | DENYOOM | DECODES_VALUE, KEYSPACE | DANGEROUS)
        .doc("generic", "2.6.0", cost::COPY, "Stores a value that DUMP encoded, here or in Redis.")
        // The executor looks for a prepared outcome only if a command may take long.
        .reads_all(true)
        .depends_on_value()
        // The payload may hold a type that the lock group cannot store.
        .strong_use(StrongUse::Refused)
        .run(restore::restore),
    Command::new("rumour.export", 2, READONLY | NOSCRIPT | NO_MULTI, KEYSPACE | DANGEROUS)
        .doc(
            "server",
            "7.4.0",
            "O(L) for the L bytes of a page.",
            "Returns a page of the cluster's keys with their values.",
        )
        .never_routed()
        .key_prefix(|_| b"")
        .run(export::export),
];
