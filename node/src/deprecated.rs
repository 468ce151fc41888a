//! Names that the first release exported at the crate root, kept so that programs written for it still
//! compile.
//!
//! Most are deprecated type aliases. Items that an alias cannot replace (traits, functions, constants, unit
//! and tuple struct constructors, and enums whose variants are imported) are re-exported instead. The
//! compiler accepts `deprecated` on a re-export but does not warn about it yet.

use crate::api::cache;
use crate::base::consistency;
use crate::replica::report::{events, status};
use crate::replica::{config, error};
use crate::{internals, membership, placement, values};

#[doc(hidden)]
#[deprecated(note = "use `rumour::CacheError`")]
pub use error::CacheError as WriteError;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::ClockStatus`")]
pub type ClockStatus = status::ClockStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::CollectionStatus`")]
pub type CollectionStatus = status::CollectionStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::ConfigurationStatus`")]
pub type ConfigurationStatus = status::ConfigurationStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::MemberStatus`")]
pub type MemberStatus = status::MemberStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::MemoryStatus`")]
pub type MemoryStatus = status::MemoryStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::ReplicationStatus`")]
pub type ReplicationStatus = status::ReplicationStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::SeedStatus`")]
pub type SeedStatus = status::SeedStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::SlotsStatus`")]
pub type SlotsStatus = status::SlotsStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::status::SyncStatus`")]
pub type SyncStatus = status::SyncStatus;
#[doc(hidden)]
#[deprecated(note = "use `rumour::membership::ConfigurationChange`")]
pub type ConfigurationChange = membership::ConfigurationChange;
#[doc(hidden)]
#[deprecated(note = "use `rumour::membership::InvalidRedisAddr`")]
pub type InvalidRedisAddr = membership::InvalidRedisAddr;
#[doc(hidden)]
#[deprecated(note = "use `rumour::membership::RedisAddr`")]
pub type RedisAddr = membership::RedisAddr;
#[doc(hidden)]
#[deprecated(note = "use `rumour::events::ConflictReport`")]
pub type ConflictReport = events::ConflictReport;
#[doc(hidden)]
#[deprecated(note = "use `rumour::events::ConflictSide`")]
pub type ConflictSide = events::ConflictSide;
#[doc(hidden)]
#[deprecated(note = "use `rumour::events::RememberedEvent`")]
pub type RememberedEvent = events::RememberedEvent;
#[doc(hidden)]
#[deprecated(note = "use `rumour::consistency::Tally`")]
pub type Tally = consistency::Tally;
#[doc(hidden)]
#[deprecated(note = "use `rumour::config::UnknownPolicy`")]
pub type UnknownPolicy = config::UnknownPolicy;
#[doc(hidden)]
#[deprecated(note = "use `rumour::values::Stamp`")]
pub type Stamp = values::Stamp;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Engine`")]
pub type Engine = internals::Engine;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::PinGuard`")]
pub type Kept = internals::PinGuard;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::ValueCopy`")]
pub type Image = internals::ValueCopy;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Environment`")]
pub type Environment = internals::Environment;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::SetOptions`")]
pub type SetOptions = internals::SetOptions;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::SlotRange`")]
pub type SlotRange = internals::SlotRange;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Version`")]
pub type Version = internals::Version;
#[doc(hidden)]
#[deprecated(note = "use `rumour::cache::SetRequest`")]
pub type Set<'a> = cache::SetRequest<'a>;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::View`")]
pub type View<'a> = internals::View<'a>;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Writer`")]
pub type Writer<'a> = internals::Writer<'a>;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Elements`")]
pub type Elements<'a, P> = internals::Elements<'a, P>;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Field`")]
pub type Field<P> = internals::Field<P>;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Fields`")]
pub type Fields<P> = internals::Fields<P>;

#[doc(hidden)]
#[deprecated(note = "use `rumour::config::DEFAULT_NAMESPACE`")]
pub use config::DEFAULT_NAMESPACE;
#[doc(hidden)]
#[deprecated(note = "use `rumour::config::HANDED_KEYS_LIMIT`")]
pub use config::HANDED_KEYS_LIMIT;
#[doc(hidden)]
#[deprecated(note = "use `rumour::consistency::UnknownConsistency`")]
pub use consistency::UnknownConsistency;
#[doc(hidden)]
#[deprecated(note = "use `rumour::error::ForgetError`")]
pub use error::ForgetError;
#[doc(hidden)]
#[deprecated(note = "use `rumour::error::NotReady`")]
pub use error::NotReady;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Access`")]
pub use internals::Access as Purpose;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Amount`")]
pub use internals::Amount;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Condition`")]
pub use internals::Condition;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::FieldName`")]
pub use internals::FieldName;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::KeyUse`")]
pub use internals::KeyUse;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Observer`")]
pub use internals::Observer;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Removal`")]
pub use internals::Removal;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::Score`")]
pub use internals::Score;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::SetExpiry`")]
pub use internals::SetExpiry;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::SystemClock`")]
pub use internals::SystemClock;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::WallClock`")]
pub use internals::WallClock;
#[doc(hidden)]
#[deprecated(note = "use `rumour::internals::element_bytes`")]
pub use internals::element_bytes;
#[doc(hidden)]
#[deprecated(note = "use `rumour::placement::SLOTS`")]
pub use placement::SLOTS;
#[doc(hidden)]
#[deprecated(note = "use `rumour::placement::slot_of`")]
pub use placement::slot_of;
#[doc(hidden)]
#[deprecated(note = "use `rumour::values::KEY_BYTES_LIMIT`")]
pub use values::KEY_BYTES_LIMIT;
#[doc(hidden)]
#[deprecated(note = "use `rumour::values::Kind`")]
pub use values::Kind;
#[doc(hidden)]
#[deprecated(note = "use `rumour::values::PAYLOAD_BYTES_LIMIT`")]
pub use values::PAYLOAD_BYTES_LIMIT;
#[doc(hidden)]
#[deprecated(note = "use `rumour::values::VALUE_BYTES_LIMIT`")]
pub use values::VALUE_BYTES_LIMIT;
#[doc(hidden)]
#[deprecated(note = "use `rumour::values::Written`")]
pub use values::Written;

impl internals::Engine {
    /// The former name of [`value_copy`](Self::value_copy).
    #[doc(hidden)]
    #[deprecated(note = "renamed to `value_copy`")]
    #[must_use]
    pub fn image(&self, key: &[u8]) -> Option<internals::ValueCopy> {
        self.value_copy(key)
    }
}
