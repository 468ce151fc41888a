//! The data model of rumour: clocks, stamps, registers, merge laws and Merkle digests.
//!
//! This crate is pure and will stay so: it has no I/O, system clock, randomness or async code. Wall time and
//! actor ids are passed in, so that each rule can be tested in isolation and the simulator controls all
//! nondeterminism. Storage and the messages between nodes are defined elsewhere, except for the messages that
//! compare two replicas.
//!
//! | to | use |
//! | --- | --- |
//! | identify a write | [`Minter`] mints a [`Stamp`]; its [`Dot`] identifies the write and its [`Hlc`] orders it |
//! | hold a key's state | [`Entry`], a last-writer-wins register with expiry and tombstone |
//! | keep a small entry in little memory | [`PackedEntry`] |
//! | change such an entry in place, and replicate the change | [`Draft`], [`Splice`], [`WriteRecord`] |
//! | check whether one state has seen another | [`VersionVector`] |
//! | summarise a replica's keys | [`Cell`], a node of the Merkle tree, keyed with the cluster's [`DigestKey`] |
//! | find out which keys differ between two replicas | [`reconcile`] |
//! | look up the guarantees of merging | [`Lattice`], which documents the laws |
//!
//! Two nodes write one key concurrently, then merge:
//!
//! ```
//! use rumour_crdt::{ActorId, Entry, Minter};
//!
//! let (mut here, mut there) = (Minter::new(ActorId::new(1)), Minter::new(ActorId::new(2)));
//! let mut ada = Entry::value("ada".into(), None, here.mint(1_000, None), None);
//! let bob = Entry::value("bob".into(), Some(61_000), there.mint(1_001, None), None);
//!
//! let merged = ada.merge(&bob);
//! assert_eq!(ada.live_value(1_002), Some("bob".into()));
//! assert_eq!(merged.described[0].losing.stamp.actor, here.actor());
//!
//! let gone = Entry::tombstone(here.mint(1_003, Some(ada.newest())), Some(&ada));
//! assert_eq!(ada.merge(&gone).conflicts, 0);
//! assert_eq!(ada.live_value(1_004), None);
//! ```

mod contents;
mod counter;
mod deferred_drop;
mod dots;
mod entry;
mod fields;
mod hlc;
mod hyperloglog;
mod ids;
mod lattice;
mod listed;
mod merkle;
mod origin;
mod packing;
pub mod reconcile;
mod sequence;
mod stamp;
mod values;
pub mod varint;
mod vector;

pub use contents::{Contents, Data, Kind, Lost};
pub use counter::{Amount, Counter, Sum};
pub use deferred_drop::Unfreed;
pub use dots::DotSet;
pub use entry::{
    Body, BrokenInvariant, Conflict, Difference, Draft, ENTRY_DOTS_LIMIT, Entry, EntryRef, Expiry,
    ExpiryPolicy, Header, MalformedEntry, MalformedRecord, Merged, PackedEntry, Parent, RECORD_BYTES_LIMIT,
    Reconstruction, Scratch, Side, Sketch, Splice, SplicedIncrement, SplicedPut, TAGS_LIMIT, Tags,
    UNCOMPRESSED_BYTES, UNPATCHED_BYTES, UnknownExpiryPolicy, ValueEdits, ValueRef, WriteRecord, WriteSet,
    Written,
};
pub use fields::borrowed::{ElementRef, PayloadRef};
pub use fields::{
    DeferredDots, Field, FieldName, Fields, Index, Member, Met, Name, OwnedName, Payload, Put, Score,
    ScoreOrder, Selection, SpentShares,
};
pub use hlc::{Clock, FutureTime, Hlc};
pub use hyperloglog::{InvalidHyperLogLog, Registers};
pub use ids::{ActorId, Dot};
pub use lattice::Lattice;
pub use merkle::{Cell, DigestKey};
pub use origin::Origin;
pub use sequence::{Element, ElementRange};
pub use stamp::{Minter, Stamp};
pub use values::{HyperLogLog, List, Position, Stream, StreamId, ValueType};
pub use vector::{VECTOR_ACTORS_LIMIT, VersionVector};
