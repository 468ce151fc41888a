//! rumour: a gossip-based peer-to-peer cache with CRDTs.
//!
//! A service embeds a [`Node`]. Nodes that share a [`ClusterKey`] discover each other, replicate each key to
//! several nodes, and need no leader. Every node accepts reads and writes for all keys, even during a network
//! partition, and the nodes merge the writes of both sides afterwards. The `rumour` binary runs the same node
//! as a server.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! let node = rumour::Node::local().await?;
//! let cache = node.cache();
//! cache.set("user:42", "ada").ttl(Duration::from_secs(300)).await?;
//! let user = cache.get_or_compute("user:43", async || "bob").await?;
//! assert_eq!(user, Some("bob".into()));
//! # Ok(())
//! # }
//! ```
//!
//! # Overview
//! - [`Node::local`] starts a private node for development and tests. With the feature `settings`,
//!   `Node::from_env` starts one from the server's environment variables and file. [`NodeBuilder`] has the main
//!   settings, and [`Tuning`] the settings that rarely need changing.
//! - [`Cache::get_with`] loads a missing value once for the whole cluster, and [`Cache::typed`] stores values of
//!   any type with a [`codec`].
//! - [`Cache`] reads and writes plain values, as well as counters ([`Counter`]), maps ([`Map`]), sets
//!   ([`SetOf`]), sorted sets ([`SortedSet`]), [`HyperLogLog`]s and multi-value registers ([`Values`]), which
//!   merge concurrent writes from several nodes. [`Crdt`] holds any type of the [`crdts`] crate, or your own.
//! - [`List`] is a queue that all nodes share, and [`Cache::publish`] sends messages to the subscribers of all nodes.
//! - [`Consistency`] sets how many nodes take part in a read or a write, and [`CacheError`] lists the
//!   possible failures.
//! - [`Cache::lock`], [`Cache::elect`] and [`Cache::register`] provide locks, leader election and
//!   compare-and-set. Unlike the cache, they need a majority of the nodes.
//! - [`Node::events`] streams cluster events, and [`Node::status`] reports the node's state.
//! - [`Cache::rate_limiter`] returns a rate limiter that all nodes share.
//! - The modules contain the supporting types. The features `redis` and `admin` add a Redis port and an admin
//!   port for operators, `tower` adds layers for HTTP services, and `sessions` a store for `tower-sessions`.
//!
//! rumour enables the `ring` provider of `rustls`. A service that also enables `aws-lc-rs`, the default, must call
//! `CryptoProvider::install_default` at the start of `main`, or its own `ClientConfig::builder()` panics.
//!
//! A node needs a `tokio` runtime with timers and network enabled. `docs/internals/architecture.md` is the map of the code.

// The folders below the ports do not depend on which ports are built. The build with all features finds dead code.
#![cfg_attr(
    not(feature = "redis"),
    allow(dead_code, unused_imports, reason = "the Redis port uses these items")
)]

// The nine folders, from the top down. Each imports only from those below it.
#[cfg(feature = "settings")]
mod server;

mod runtime;

mod api;

mod ports;

mod engine;

mod protocols;

mod replica;

mod cluster;

mod base;

// The rest of this file gives items their public paths, which do not follow the folders.
#[cfg(fuzzing)]
pub mod fuzzing;

#[cfg(feature = "tower")]
#[doc(inline)]
pub use api::web::layers;
#[cfg(feature = "sessions")]
#[doc(inline)]
pub use api::web::sessions;
#[doc(inline)]
pub use api::{cache, codec};
#[doc(inline)]
pub use base::consistency;
#[doc(inline)]
pub use base::keyspace_events::{KeyspaceEvents, UnknownEventClass};
pub use base::partition::{Partition, UnknownPartition};
pub use base::route::{Route, UnknownRoute};
#[doc(hidden)]
pub use base::secrets;
pub use base::shutdown::shutdown_signal;
#[doc(inline)]
pub use base::traces;
pub use base::version::{COMMIT, VERSION};
#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(inline)]
pub use cache::{Cache, Counter, Crdt, HyperLogLog, List, Loaded, Map, SetOf, SortedSet, TypedCache, Values};
#[doc(inline)]
pub use config::{
    Credentials, EvictionPolicy, ExpiryPolicy, MemoryLimit, Namespace, NamespaceSettings, Tuning,
};
pub use consistency::Consistency;
pub use crdts;
pub use engine::Levels;
#[doc(inline)]
pub use error::{CacheError, LoadError, LockError, NodeError, NotReady};
#[doc(inline)]
pub use events::{Event, Events};
#[doc(inline)]
pub use membership::{Member, MemberState};
#[cfg(feature = "admin")]
#[doc(inline)]
pub use ports::admin;
#[cfg(feature = "door")]
#[doc(inline)]
pub use ports::common as door;
#[cfg(feature = "redis")]
#[doc(inline)]
pub use ports::redis;
#[cfg(feature = "redis")]
#[doc(hidden)]
pub use ports::redis::rdb;
#[doc(inline)]
pub use replica::report::events;
#[doc(inline)]
pub use replica::report::status;
#[doc(inline)]
pub use replica::store::disk;
#[doc(inline)]
pub use replica::{config, error, snapshot, source};
#[doc(inline)]
pub use rumour_transport::{ClusterKey, ClusterName, Congestion, NodeId};
pub use runtime::builder::NodeBuilder;
pub use runtime::node::Node;
#[cfg(feature = "settings")]
#[doc(inline)]
pub use server::settings;
#[doc(inline)]
pub use status::Status;
#[doc(inline)]
pub use values::Ttl;

pub mod locks {
    //! Locks, elections and registers, which a majority of up to five nodes agrees on.
    //!
    //! Start with [`Cache::lock`](crate::Cache::lock).

    pub use crate::api::cache::locks::{Guard, Leader, LockOwner, LockRequest};
    pub use crate::api::cache::register::{Register, Versioned};
    pub use crate::cluster::lock_group::{ClaimInfo, LockError, LockInfo, LockList};
}

pub mod membership {
    //! Cluster members and membership changes.

    pub use crate::cluster::configuration::ConfigurationChange;
    pub use crate::cluster::gossip::{InvalidRedisAddr, Member, MemberState, RedisAddr};
}

pub mod placement {
    //! The assignment of keys to nodes.
    //!
    //! Each key belongs to one of 16384 slots, and each slot to a subset of the members. The agreed
    //! configuration determines that subset, so every program that knows the configuration computes the same
    //! owners with [`Table`].

    pub use crate::cluster::placement::{
        Configuration, Former, InvalidConfiguration, Lineage, MEMBERS_LIMIT, Replicas, RingEpoch, Share,
        Table, UnknownReplicas,
    };
    pub use crate::cluster::slot::{SLOTS, slot_of};
}

pub mod rate_limit {
    //! A rate limiter that all nodes share.
    //!
    //! Start with [`Cache::rate_limiter`](crate::Cache::rate_limiter).

    pub use crate::api::cache::rate_limiter::RateLimiter;
    pub use crate::replica::rate_limits::{Decision, InvalidQuota, Quota};
}

pub mod values {
    //! Value types, expiry and size limits.

    #[doc(inline)]
    pub use rumour_crdt::{Kind, Stamp, ValueType, Written};

    pub use crate::engine::{KEY_BYTES_LIMIT, PAYLOAD_BYTES_LIMIT, Ttl, VALUE_BYTES_LIMIT, VersionedValue};
}

#[doc(hidden)]
pub mod internals {
    //! Internal interfaces for the simulator, the benchmarks and the `rumour` binary.
    //!
    //! Not part of the public API. They may change in any release, so applications should not use them.

    pub use rumour_crdt::{Amount, Field, FieldName, Fields, Member, Score};

    pub use crate::base::advice::shell_word;
    pub use crate::base::env::{Environment, Observer, Removal, SystemClock, WallClock};
    pub use crate::base::fault_points::{FaultPoint, Limit};
    pub use crate::base::memory_plan::MaxMemory;
    pub use crate::base::process::{RESERVED_FILES, memory_limit_bytes, resident_bytes};
    pub use crate::engine::{
        Access, Condition, Elements, End, Engine, HyperLogLogWriter, ListWriter, PinGuard, SetExpiry,
        SetOptions, SlotRange, StreamWriter, ValueCopy, Version, View, Writer, element_bytes,
    };
    #[cfg(feature = "redis")]
    pub use crate::ports::redis::protocol::inline::split_words;
    #[cfg(feature = "redis")]
    pub use crate::ports::redis::{LocalConnection, LocalServer};
    pub use crate::replica::report::inspection::{
        Agreement, EntrySummary, Inspection, KeyCopy, KeyName, Verification,
    };
    pub use crate::replica::store::KeyUse;
    pub use crate::runtime::PeerResources;
}
