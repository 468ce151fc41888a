//! Commands about the cluster.

use super::common::{UNSTABLE, container, help};
use super::cost;
use crate::ports::redis::command::Command;
use crate::ports::redis::command::category::CONNECTION;
use crate::ports::redis::command::flag::{FAST, LOADING, STALE};
use crate::ports::redis::commands::cluster::{nodes, readonly, slot_keys, slots};

const GROUP: &str = "cluster";

pub(super) static COMMANDS: &[Command] = &[
    Command::new("asking", 1, FAST, CONNECTION)
        .doc(GROUP, "3.0.0", cost::CONSTANT, "Has no effect: rumour never redirects clients.")
        .run(readonly::accept),
    container("cluster", GROUP, "3.0.0", "Describes the cluster to cluster-aware clients.")
        .containing(CLUSTER),
    Command::new("readonly", 1, LOADING | STALE | FAST, CONNECTION)
        .doc(GROUP, "3.0.0", cost::CONSTANT, "Has no effect: every node accepts reads and writes.")
        .run(readonly::accept),
    Command::new("readwrite", 1, LOADING | STALE | FAST, CONNECTION)
        .doc(GROUP, "3.0.0", cost::CONSTANT, "Has no effect: every node accepts reads and writes.")
        .run(readonly::accept),
];

const CLUSTER: &[Command] = &[
    Command::new("cluster|countkeysinslot", 3, STALE, 0)
        .doc(GROUP, "3.0.0", cost::SLOT_KEYS, "Counts the cluster's keys in a slot.")
        .run(slot_keys::count_keys),
    Command::new("cluster|getkeysinslot", 4, STALE, 0)
        .doc(GROUP, "3.0.0", cost::SLOT_KEYS, "Lists the cluster's keys in a slot.")
        .tips(&[UNSTABLE])
        .run(slot_keys::get_keys),
    help("cluster|help", 0),
    Command::new("cluster|info", 2, STALE, 0)
        .doc(GROUP, "3.0.0", cost::SLOTS, "Summarises the cluster's health as this node sees it.")
        .tips(&[UNSTABLE])
        .run(nodes::info),
    Command::new("cluster|keyslot", 3, STALE, 0)
        .doc(GROUP, "3.0.0", "O(L) for a key name of L bytes.", "Computes the slot of a key.")
        .run(slot_keys::key_slot),
    Command::new("cluster|links", 2, STALE, 0)
        .doc(GROUP, "7.0.0", "O(N) for N peers.", "Lists this node's connections to its peers.")
        .tips(&[UNSTABLE])
        .run(nodes::links),
    Command::new("cluster|myid", 2, STALE, 0)
        .doc(GROUP, "3.0.0", cost::CONSTANT, "Returns this node's ID as other CLUSTER replies show it.")
        .run(nodes::my_id),
    Command::new("cluster|myshardid", 2, STALE, 0)
        .doc(GROUP, "7.2.0", cost::CONSTANT, "Returns the ID of the shard that has this node as its primary.")
        .tips(&[UNSTABLE])
        .run(slots::my_shard_id),
    Command::new("cluster|nodes", 2, STALE, 0)
        .doc(GROUP, "3.0.0", cost::SLOTS, "Lists the nodes that this client can reach, with their slots.")
        .tips(&[UNSTABLE])
        .run(nodes::nodes),
    Command::new("cluster|shards", 2, STALE, 0)
        .doc(GROUP, "7.0.0", cost::SLOTS, "Lists the slots, grouped by their owners.")
        .tips(&[UNSTABLE])
        .run(slots::shards),
    Command::new("cluster|slots", 2, STALE, 0)
        .doc(GROUP, "3.0.0", cost::SLOTS, "Lists slot ranges with their owners.")
        .tips(&[UNSTABLE])
        .run(slots::slots),
];
