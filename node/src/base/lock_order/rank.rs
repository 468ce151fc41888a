//! The lock order. A thread may wait for a lock only if its rank comes after those of all locks that it holds.

/// A place in the lock order.
pub(crate) trait Rank {
    const POSITION: u8;
}

macro_rules! ranks {
    ($($(#[$attribute:meta])* $name:ident,)*) => {
        enum Position { $($(#[$attribute])* $name),* }

        pub(super) const NAMES: &[&str] = &[$(stringify!($name)),*];

        $(
            $(#[$attribute])*
            #[derive(Debug, Default)]
            pub(crate) struct $name;

            impl Rank for $name {
                const POSITION: u8 = Position::$name as u8;
            }
        )*
    };
}

ranks! {
    // Held while a task or a batch of commands runs.
    Fence,
    Execution,
    Merges,
    Scratch,
    Slots,
    Standstill,
    #[cfg_attr(not(feature = "scripts"), allow(dead_code, reason = "only scripts take this lock"))]
    Interpreter,

    // The state of the cluster, and the locks under which it is read.
    StatusParts,
    KeptExpiries,
    Roster,
    ElectionInput,
    SlotState,
    Unswept,
    ServingPeers,
    View,
    Removals,
    Rng,
    Storing,
    Cluster,

    // Features that read the store under their own lock.
    RedisRng,
    DirtyKeys,
    Filling,
    Loads,
    NearCopies,
    Waiters,
    SnapshotRound,
    SnapshotStart,

    // The store.
    Shard,

    // What a thread may lock under a shard, and other short sections.
    Watermarks,
    Departing,
    Subscriptions,
    Joining,
    ForwardingLinks,
    OwnerKnowledge,
    TrackedKeys,
    SeedAddrs,
    RedisClients,
    MessageLog,
    Publishers,
    DiskInvalidations,
    Listeners,
    PeerLatencies,
    PeerQueues,
    PrunedDots,
    StaleValues,
    WritesBeforeAbsence,
    OwnAddrs,
    AclText,
    ClientDetails,
    HeldInvalidations,
    RedisTotals,
    Libraries,
    Primaries,
    Reign,
    Subscribers,
    DiskWriter,
    Invalidations,
    MergedWrites,
    Outbox,
    RepeatedWrites,
    Skew,

    // Any lock whose type names no rank.
    Leaf,
}
