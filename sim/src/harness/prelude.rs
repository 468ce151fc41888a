//! The harness, and the other names that most scenarios and workloads use.

pub(crate) use std::cell::{Cell, RefCell};
pub(crate) use std::collections::{BTreeMap, BTreeSet};
pub(crate) use std::convert::Infallible;
pub(crate) use std::num::{NonZeroU16, NonZeroU64, NonZeroUsize};
pub(crate) use std::ops::{Range, RangeInclusive};
pub(crate) use std::pin::pin;
pub(crate) use std::sync::Arc;
pub(crate) use std::time::Duration;

pub(crate) use bytes::Bytes;
pub(crate) use futures_util::FutureExt;
pub(crate) use futures_util::future::{join, join_all, join3, try_join, try_join_all};
pub(crate) use parking_lot::Mutex;
pub(crate) use rand::RngExt;
pub(crate) use rand::rngs::SmallRng;
pub(crate) use rand::seq::{IndexedRandom, SliceRandom};
pub(crate) use rumour::disk::DiskSettings;
pub(crate) use rumour::internals::{Access, Engine, FaultPoint, SetOptions};
pub(crate) use rumour::placement::slot_of;
pub(crate) use rumour::snapshot::SnapshotSettings;
pub(crate) use rumour::{
    Cache, CacheError, Consistency, EvictionPolicy, Loaded, LockError, MemberState, MemoryLimit,
    NamespaceSettings, Partition, Route, Tuning,
};
pub(crate) use serde::Serialize;
pub(crate) use tokio::task::{JoinHandle, JoinSet};
pub(crate) use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(crate) use super::*;
pub(crate) use crate::check::{Broken, Checked, SEQUENTIAL_MARK, require_in};
pub(crate) use crate::cluster::{
    ACCEPT_LOSS_AFTER, CLOCK_RATE_ERROR, Cluster, Count, Cut, LEASE_LIMIT, LOADED_PREFIX, PARENT_PREFIX,
    REMOVAL_BOUND, ROW_PREFIX, Writers, node_name,
};
pub(crate) use crate::disk::SimDisk;
pub(crate) use crate::features::Feature;
pub(crate) use crate::net::{LinkFaults, node_address};
pub(crate) use crate::runner::World;
pub(crate) use crate::scenario::evidence::*;
pub(crate) use crate::scenario::{Evidence, Figures, Scenario, Script};
pub(crate) use crate::workload::{QuorumClients, QuorumTally, Workload, WorkloadSettings};
