//! The complexities that several commands share in `COMMAND DOCS`. They cover the work on one node and leave out the network.
//!
//! A large collection is a B+ tree (`rumour_crdt::Fields`). Finding a name, a score or a position gives the `log N` terms.

pub(super) const CONSTANT: &str = "O(1)";
pub(super) const BY_SUBCOMMAND: &str = "See the subcommands.";
pub(super) const KEYS: &str = "O(K) for K keys in the request.";
pub(super) const DELETE: &str = "O(K + N) for K keys that hold N elements in total.";
pub(super) const NODE_KEYS: &str = "O(N) for N keys on each node.";
pub(super) const COPY: &str =
    "O(N log N) for a collection of N elements, which is rebuilt. At most O(L) for a string of L bytes.";
pub(super) const VALUE: &str = "O(L) for a value of L bytes.";
pub(super) const VALUES: &str = "O(K + L) for K keys whose values have L bytes in total.";
pub(super) const COUNTER: &str = "O(W) for a counter that W nodes have changed.";
pub(super) const SUBSTRING: &str = "O(M) for M bytes returned. A compressed value is decompressed in full.";
pub(super) const ELEMENT: &str = "O(log N) for a collection of N elements.";
pub(super) const ELEMENTS: &str = "O(M log N) for M requested elements in a collection of N.";
pub(super) const COLLECTION: &str = "O(N) for a collection of N elements.";
pub(super) const SCAN: &str = "O(C + log N) per call, for COUNT C and a collection of N elements.";
pub(super) const RANDOM: &str = "O(M log N) for M of N elements.";
pub(super) const UNION: &str = "O(N log N) for N members in all inputs together.";
pub(super) const INTERSECTION: &str =
    "O(K * M log N) for K inputs, of which the smallest has M members and the largest N.";
pub(super) const DIFFERENCE: &str =
    "O(K * M log N) for K inputs, of which the first has M members and the largest N.";
pub(super) const RANK: &str = "O(log N) for N members.";
pub(super) const RANGE: &str = "O(log N + M) for M of N members.";
pub(super) const NAME_RANGE: &str = "O(log N + M) for M of N members, if all have the same score.";
pub(super) const REMOVE_RANGE: &str = "O(M log N) for M of N members removed.";
pub(super) const STORE_RANGE: &str = "O(log N + M log M) for M of N members.";
pub(super) const SLOT_KEYS: &str = "O(N) for N keys in the slot.";
pub(super) const SLOTS: &str = "O(S * R) for the S = 16384 slots with R replicas each.";
pub(super) const USERS: &str = "O(R) for R rules of all users together.";
pub(super) const RULES: &str = "O(R) for a user with R rules.";
pub(super) const CLIENTS: &str = "O(N) for N open connections.";
pub(super) const COMMANDS: &str = "O(N) for N commands.";
pub(super) const SETTINGS: &str = "O(N) for N settings.";
pub(super) const NAMESPACES: &str = "O(N) for N namespaces.";
pub(super) const LOG: &str = "O(N) for N log entries.";
pub(super) const ARGUMENTS: &str = "O(N) for N arguments.";
pub(super) const QUEUE: &str = "O(N) for N queued commands and watched keys.";
