//! Reading from other nodes. All of it goes by one request, [`ReadRequest`], which a peer answers in `respond`:
//!
//! - `evicted`: what this node has evicted, from peers that still have it,
//! - `owner`: keys that others own, from the first owner that answers; `search` decides whom to ask next,
//! - `quorum`: the latest state that a quorum of the owners knows,
//! - `batch`: questions to one peer that go together.
//!
//! `query` has owners answer whole commands about large keys, and `scan` walks over the keys of all owners.

mod batch;
mod evicted;
mod owner;
#[cfg(feature = "redis")]
mod query;
mod quorum;
pub(in crate::runtime) mod respond;
pub(in crate::runtime) mod scan;
pub(crate) mod search;

use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Stamp;
use rumour_transport::{Peer, codec};
use tokio::time::{Instant, sleep};

use crate::cluster::configuration::ConfigProgress;
use crate::consistency::{Consistency, Tally};
#[cfg(feature = "redis")]
use crate::engine::Query;
use crate::engine::{Listed, Recalled, RemoteReader};
use crate::error::CacheError;
use crate::message::{KeyAsked, KeyHeld, ReadReply, ReadRequest, Wanted, kind};
use crate::runtime::Runtime;
use crate::store::Brought;

pub(in crate::runtime) use batch::Batches;
pub(in crate::runtime) use evicted::Recalls;

/// Keys asked for in one request at most.
pub(in crate::runtime) const KEYS_LIMIT: usize = 1024;
/// A request is closed once its keys take this many bytes.
const REQUEST_BYTES_LIMIT: usize = 1024 * 1024;
/// How long a peer may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often one looks for what a peer has announced to come by replication.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// The engine's way to the peers. Holds the node weakly: the node owns the engine.
pub(in crate::runtime) struct Recall(pub(in crate::runtime) Weak<Runtime>);

impl RemoteReader for Recall {
    fn list(
        &self,
        database: u8,
        cursor: u64,
        count: usize,
    ) -> Pin<Box<dyn Future<Output = Result<Listed, CacheError>> + Send>> {
        let runtime = self.0.upgrade();
        Box::pin(async move {
            match runtime {
                Some(runtime) => runtime.list(database, cursor, count).await,
                None => Err(CacheError::Closed),
            }
        })
    }

    fn recall(&self, keys: Vec<Bytes>, wanted: Wanted) -> Pin<Box<dyn Future<Output = Recalled> + Send>> {
        let runtime = self.0.upgrade();
        Box::pin(async move {
            match runtime {
                Some(runtime) => runtime.recall(keys, wanted).await,
                None => Recalled { unsure: keys.into_iter().collect(), ..Recalled::default() },
            }
        })
    }

    #[cfg(feature = "redis")]
    fn query(
        &self,
        queries: Vec<Query>,
        resp3: bool,
    ) -> Pin<Box<dyn Future<Output = Vec<Option<Bytes>>> + Send>> {
        let runtime = self.0.upgrade();
        Box::pin(async move {
            match runtime {
                Some(runtime) => runtime.query(&queries, resp3).await,
                None => vec![None; queries.len()],
            }
        })
    }

    fn read_quorum(
        &self,
        keys: Vec<Bytes>,
        level: Consistency,
    ) -> Pin<Box<dyn Future<Output = Result<BTreeSet<Bytes>, Tally>> + Send>> {
        let runtime = self.0.upgrade();
        Box::pin(async move {
            match runtime {
                Some(runtime) => runtime.read_quorum(keys, level).await,
                None => Err(Tally::default()),
            }
        })
    }
}

/// What a peer said of the keys that it was asked for.
pub(in crate::runtime) struct Given {
    /// Where it stood when it had given the last.
    pub(in crate::runtime) progress: ConfigProgress,
    /// What it had of each.
    pub(in crate::runtime) held: Vec<KeyHeld>,
    /// Those that hold so much that they were not given.
    pub(in crate::runtime) large: BTreeSet<Bytes>,
}

impl Given {
    /// Whether nothing of them may have been evicted there.
    pub(in crate::runtime) fn is_whole(&self) -> bool {
        self.held.iter().all(|held| held.whole)
    }
}

impl Runtime {
    /// Has a peer give what it holds of these keys, beyond what this node holds, and merges it.
    pub(in crate::runtime) async fn ask_peer(
        &self,
        peer: &Peer,
        mut asked: VecDeque<KeyAsked>,
        wanted: Wanted,
        deadline: Instant,
    ) -> Result<Given, String> {
        let (mut progress, mut held, mut large) = (None, Vec::with_capacity(asked.len()), BTreeSet::new());
        while !asked.is_empty() {
            if wanted == Wanted::Evicted && !self.engine.store.has_room() {
                return Err("what came back already fills the memory".to_owned());
            }
            let mut bytes = 0;
            let fits = |asked: &&KeyAsked| {
                let fits = bytes < REQUEST_BYTES_LIMIT;
                bytes += asked.key.len();
                fits
            };
            let keys: Vec<KeyAsked> = asked.iter().take(KEYS_LIMIT).take_while(fits).cloned().collect();
            let request = ReadRequest { clock: self.engine.clock.send_time(), keys: keys.clone(), wanted };
            let body = codec::encode(&request).map_err(|error| error.to_string())?;
            let limit = ANSWER_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            let body =
                self.request_about(keys.iter().map(KeyAsked::key), peer, (kind::READ, body), limit).await?;
            let reply: ReadReply = codec::decode(&body).map_err(|error| error.to_string())?;
            let answered = reply.held.len();
            if answered == 0 || answered > keys.len() {
                return Err("answers something else than what was asked".to_owned());
            }
            if self.engine.is_stale(reply.clock) {
                return Err("answered too long ago".to_owned());
            }
            self.engine.follow(reply.clock, Stamp::ZERO);
            for (key, entry) in reply.entries {
                if self.engine.apply(&key, entry, Brought::AsHeld).is_none() {
                    return Err("gave what lies in the future".to_owned());
                }
            }
            let mut coming = reply.coming;
            if wanted == Wanted::Small {
                large.extend(coming.drain(..));
            }
            while coming.iter().any(|key| self.engine.store.may_be_evicted(key)) {
                if Instant::now() >= deadline {
                    return Err("what was to come by replication did not come in time".to_owned());
                }
                sleep(LOOK_AGAIN).await;
            }
            asked.drain(..answered);
            // All that it gave it gave as one who had caught up with that, and who did not know of a later one.
            let first = *progress.get_or_insert(reply.progress);
            progress = Some(ConfigProgress { caught_up: first.caught_up, ..reply.progress });
            held.extend(reply.held);
        }
        Ok(Given { progress: progress.unwrap_or_default(), held, large })
    }
}
