//! Calls: the operations of the handles as data, so that they can run where their key is.
//!
//! A call runs at the key's primary if it is routed, at an owner if this node does not serve the key, and otherwise
//! here. It is encoded only if it leaves this node. The encoding is part of wire version 6.

mod execution;
mod query;
mod remote;
mod turn;
mod update;

use bytes::Bytes;
use futures_util::FutureExt;
use rumour_crdt::Registers;
use serde::{Deserialize, Serialize};

use super::Cache;
use crate::base::route::Route;
use crate::engine::{Access, Dependency, Sibling, VersionedValue};
use crate::replica::error::CacheError;
use execution::{Role, execute};
pub(super) use query::{Order, Query};
pub(crate) use remote::{execute_forwarded, execute_routed};
pub(super) use turn::Turn;
use turn::TurnStep;
pub(super) use update::{SetValue, Update};

/// An operation on one key.
#[derive(Serialize, Deserialize)]
pub(super) enum Call<'a> {
    Query(#[serde(borrow)] Query<'a>),
    Update(#[serde(borrow)] Update<'a>),
    /// A step of a read-modify-write by the node with this incarnation.
    Turn(u64, TurnStep),
}

/// Defines [`Reply`], and its conversion to the type of each variant.
macro_rules! replies {
    ($($variant:ident($value:ty),)*) => {
        /// The result of a call.
        #[derive(Serialize, Deserialize)]
        pub(super) enum Reply {
            /// A query found no key. This converts to the default of every type.
            Missing,
            $($variant($value),)*
        }

        $(impl TryFrom<Reply> for $value {
            type Error = CacheError;

            fn try_from(reply: Reply) -> Result<Self, CacheError> {
                match reply {
                    Reply::$variant(value) => Ok(value),
                    Reply::Missing => Ok(Self::default()),
                    _ => Err(CacheError::Unanswered),
                }
            }
        })*
    };
}

replies! {
    Flag(bool),
    Count(usize),
    Estimate(u64),
    Integer(i64),
    Score(Option<f64>),
    Expiry(Option<Option<u64>>),
    Text(Option<Bytes>),
    Texts(Vec<Bytes>),
    Entries(Vec<(Bytes, Bytes)>),
    Scores(Vec<(Bytes, f64)>),
    Registers(Box<Registers>),
    Rank(Option<usize>),
    Siblings(Vec<Sibling>),
    Retry(Option<Vec<Sibling>>),
    Versioned(Option<Box<VersionedValue>>),
}

impl Call<'_> {
    /// The read of a plain value.
    pub(super) const GET: Self = Self::Query(Query::Value);

    fn access(&self) -> Access {
        match self {
            Self::Update(_) | Self::Turn(_, TurnStep::Write { .. }) => Access::Write,
            Self::Query(_) | Self::Turn(..) => Access::Read,
        }
    }

    #[inline]
    fn dependency(&self) -> Dependency {
        match self {
            Self::Query(_) | Self::Turn(_, TurnStep::Release) => Dependency::Nothing,
            Self::Update(update) => update.dependency(),
            Self::Turn(..) => Dependency::Value,
        }
    }

    fn needs_memory(&self) -> bool {
        match self {
            Self::Query(_) => false,
            Self::Update(update) => update.needs_memory(),
            Self::Turn(_, step) => matches!(step, TurnStep::Write { value: Some(_), .. }),
        }
    }
}

impl Cache {
    pub(super) fn query<R: TryFrom<Reply, Error = CacheError>>(
        &self,
        key: &[u8],
        query: Query<'_>,
    ) -> impl Future<Output = Result<R, CacheError>> {
        self.call(key, Call::Query(query))
    }

    pub(super) fn update<R: TryFrom<Reply, Error = CacheError>>(
        &self,
        key: &[u8],
        update: Update<'_>,
    ) -> impl Future<Output = Result<R, CacheError>> {
        self.call(key, Call::Update(update))
    }

    /// Has a call executed, here or at another node.
    pub(super) async fn call<R: TryFrom<Reply, Error = CacheError>>(
        &self,
        key: &[u8],
        call: Call<'_>,
    ) -> Result<R, CacheError> {
        let _span = self.engine.span(key, call.access());
        let mut outcome = Ok(None);
        if self.may_send(key, &call) {
            outcome = self.send(key, &call).boxed().await;
        }
        if matches!(outcome, Ok(None)) {
            outcome = execute(&self.engine, key, &call, Role::Caller).await;
        }

        if matches!(&call, Call::Query(query) if query.wanted_type().is_some()) {
            match &outcome {
                Ok(Some(Reply::Missing)) => self.engine.count_lookup(key, false),
                Ok(_) | Err(CacheError::WrongType { .. } | CacheError::WrongValueType { .. }) => {
                    self.engine.count_lookup(key, true);
                }
                Err(_) => {}
            }
        }
        outcome?.ok_or(CacheError::Unanswered)?.try_into()
    }

    /// Returns whether another node may have to execute a call.
    #[inline]
    pub(super) fn may_send(&self, key: &[u8], call: &Call<'_>) -> bool {
        self.forwards(key, call) || self.routes(key, call)
    }

    #[inline]
    fn forwards(&self, key: &[u8], call: &Call<'_>) -> bool {
        let is_blind = matches!(call, Call::Update(Update::Set(set)) if set.if_exists.is_none());
        let stays_local = is_blind && !self.engine.awaits_owners_at(self.engine.level(key, Access::Write));
        !stays_local && self.engine.may_forward_key(key)
    }

    /// Returns whether the key's primary executes a call.
    #[inline]
    pub(super) fn routes(&self, key: &[u8], call: &Call<'_>) -> bool {
        let needed = match call {
            Call::Turn(..) => Route::Local,
            Call::Update(update) if update.dependency() == Dependency::Value => Route::Local,
            _ if !self.is_routed => return false,
            // A read through a source needs the local copy.
            Call::Query(Query::Value) if self.engine.needs_source(key, false) => return false,
            Call::Update(_) => Route::Decisions,
            Call::Query(_) => Route::All,
        };
        // The primary may lack this node's source.
        let needs_own_source = || matches!(call, Call::Update(_)) && self.engine.goes_to_source(key);
        self.engine.route_of(key) >= needed && self.engine.needs_primary() && !needs_own_source()
    }
}
