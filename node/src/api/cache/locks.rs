//! Locks and elections.

use std::collections::BTreeSet;
use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, select_all};
use tokio::time::Instant;

use super::Cache;
use crate::cluster::lock_group::LockError;
use crate::cluster::lock_group::command::Name;
use crate::engine::Engine;
use crate::protocols::locks::{LockClaim, WantedLock};

const WAIT_DEFAULT: Duration = Duration::from_secs(5);

/// Proof that a lock is held. The node renews its lease until the guard is dropped or released.
///
/// **A guard can be lost at any moment**, for example while the process is paused, and the code that holds it
/// runs on. Pass [`fence`](Self::fence) with every change to the protected resource, and have the resource refuse
/// a token that is lower than one it has seen.
#[must_use = "the lock is released when the guard is dropped"]
pub struct Guard {
    claims: Vec<LockClaim>,
    /// The name and the token of each lock.
    tokens: Vec<(Bytes, u64)>,
}

impl Guard {
    /// Returns the fencing token. It is higher than the token of every earlier holder of the lock. The token of
    /// [`lock_all`](Cache::lock_all) is valid for each of its locks.
    #[must_use]
    pub fn fence(&self) -> u64 {
        self.tokens.iter().map(|(_, token)| *token).max().unwrap_or(0)
    }

    /// Returns the token of one of the guard's locks. Use it instead of [`fence`](Self::fence) if the same
    /// [owner](LockOwner) holds a lock both by itself and through `lock_all`, because only this token is the same
    /// in both guards.
    #[must_use]
    pub fn fence_of(&self, key: impl AsRef<[u8]>) -> Option<u64> {
        self.tokens.iter().find(|(name, _)| name == key.as_ref()).map(|(_, token)| *token)
    }

    /// Returns whether the lease is still running. Once this is `false`, it stays so.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.remaining().is_some()
    }

    /// Returns how long the lock stays held if no renewal succeeds, or `None` if it is lost.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        self.claims.iter().try_fold(Duration::MAX, |least, claim| Some(least.min(claim.remaining()?)))
    }

    /// Waits until the lock is lost. Race it against the protected work with `tokio::select!`.
    pub async fn lost(&self) {
        if self.claims.is_empty() {
            return std::future::pending().await;
        }
        select_all(self.claims.iter().map(|claim| Box::pin(claim.lost()))).await;
    }

    /// Releases the lock, and waits until the cluster has confirmed that. Dropping the guard releases the lock
    /// without waiting.
    ///
    /// # Errors
    /// [`LockError::Lost`] if the lease had ended, and [`LockError::Unconfirmed`] if no confirmation arrived. The
    /// lock then passes on when the release arrives or the lease ends.
    pub async fn release(self) -> Result<(), LockError> {
        join_all(self.claims.into_iter().map(LockClaim::release)).await.into_iter().collect()
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("fence", &self.fence()).finish_non_exhaustive()
    }
}

/// A request for a lock. Add options, then await it for a [`Guard`]. Dropping the future withdraws the request.
#[derive(Debug)]
#[must_use = "nothing is locked until it is awaited"]
pub struct LockRequest {
    owner: LockOwner,
    keys: BTreeSet<Bytes>,
    kind: Kind,
    lease: Option<Duration>,
    wait: Duration,
}

#[derive(Debug)]
enum Kind {
    Exclusive,
    Shared,
    /// An election, with the candidate's information.
    Election(Bytes),
}

impl LockRequest {
    /// Sets how long the lock stays taken after its holder has stopped renewing it: from 100 ms to the
    /// [lease limit](crate::NodeBuilder::lease_limit). A lease of under five seconds may not outlast a change of
    /// the group's leader. Default 30 s, or the limit if that is lower.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease: Some(lease), ..self }
    }

    /// Sets how long to wait for other holders. Zero tries once, and [`Duration::MAX`] waits forever. A request
    /// always waits five seconds for the group itself. Default 5 s, and forever for an election.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    async fn acquire(self) -> Result<Guard, LockError> {
        let began = Instant::now();
        let mut guard = Guard { claims: Vec::new(), tokens: Vec::new() };
        let (is_shared, info) = match self.kind {
            Kind::Exclusive => (false, None),
            Kind::Shared => (true, None),
            Kind::Election(info) => (false, Some(info)),
        };
        for key in self.keys {
            let wanted = WantedLock {
                name: Name { is_election: info.is_some(), key: key.clone() },
                owner: self.owner.number,
                is_shared,
                lease: self.lease,
                wait: if guard.claims.is_empty() {
                    self.wait
                } else {
                    self.wait.saturating_sub(began.elapsed())
                },
                info: info.clone().unwrap_or_default(),
            };
            let (claim, token) =
                self.owner.engine.locks().acquire(wanted).await.map_err(|error| match error {
                    LockError::Timeout { .. } => LockError::Timeout { waited: self.wait },
                    error => error,
                })?;
            // The last token is valid for an earlier lock only if no one else was granted that lock meanwhile.
            guard.is_held().ok_or(LockError::Lost)?;
            guard.claims.push(claim);
            guard.tokens.push((key, token));
        }
        Ok(guard)
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<Guard, LockError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

/// An owner of locks, returned by [`Cache::lock_owner`]. Its requests are re-entrant, and a request that would
/// close a cycle of waiting owners fails with [`LockError::Deadlock`].
///
/// Clones are the same owner. An owner waits for one lock at a time, so use one for each task.
#[derive(Debug, Clone)]
pub struct LockOwner {
    engine: Engine,
    number: u64,
}

impl LockOwner {
    fn request(&self, keys: impl IntoIterator<Item = impl Into<Bytes>>, kind: Kind) -> LockRequest {
        let keys = keys.into_iter().map(Into::into).collect();
        LockRequest { owner: self.clone(), keys, kind, lease: None, wait: WAIT_DEFAULT }
    }

    /// Like [`Cache::lock`]. If this owner holds the lock, it gets another guard with the same token, and the
    /// lock is free once all its guards are gone.
    pub fn lock(&self, key: impl Into<Bytes>) -> LockRequest {
        self.request([key], Kind::Exclusive)
    }

    /// Like [`Cache::read_lock`].
    pub fn read_lock(&self, key: impl Into<Bytes>) -> LockRequest {
        self.request([key], Kind::Shared)
    }

    /// Like [`Cache::write_lock`]. Fails with [`LockError::Upgrade`] if this owner holds only the read lock.
    pub fn write_lock(&self, key: impl Into<Bytes>) -> LockRequest {
        self.lock(key)
    }

    /// Like [`Cache::lock_all`].
    pub fn lock_all(&self, keys: impl IntoIterator<Item = impl Into<Bytes>>) -> LockRequest {
        self.request(keys, Kind::Exclusive)
    }
}

/// The leader of an election, returned by [`Cache::leader`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The information that the leader passed to [`Cache::elect`].
    pub info: Bytes,
    /// The fencing token of the leader's guard.
    pub fence: u64,
}

impl Cache {
    /// Requests a lock that one holder in the whole cluster can have at a time. Waiters are served in order.
    ///
    /// A lock has a name of at most 1 KiB, and is independent of the cache's key with that name. Each call is a
    /// separate owner; use [`lock_owner`](Self::lock_owner) for re-entry and deadlock detection. Locks need a
    /// majority of up to five voting nodes, and a new cluster may first wait out its
    /// [lease limit](crate::NodeBuilder::lease_limit).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::builder()
    /// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
    /// # async fn send_invoices(_fence: u64) {}
    /// use std::time::Duration;
    ///
    /// let guard = node.cache().lock("invoices").lease(Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     () = send_invoices(guard.fence()) => guard.release().await?,
    ///     () = guard.lost() => eprintln!("another node has taken over"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, key: impl Into<Bytes>) -> LockRequest {
        self.lock_owner().lock(key)
    }

    /// Requests a lock that readers share. A reader waits behind earlier writers, so writers do not starve.
    pub fn read_lock(&self, key: impl Into<Bytes>) -> LockRequest {
        self.lock_owner().read_lock(key)
    }

    /// Requests the exclusive side of a [`read_lock`](Self::read_lock). It is the same as [`lock`](Self::lock).
    pub fn write_lock(&self, key: impl Into<Bytes>) -> LockRequest {
        self.lock(key)
    }

    /// Requests several locks under one guard. They are taken in sorted order, so such requests never deadlock
    /// with each other. If one fails, the others are released.
    pub fn lock_all(&self, keys: impl IntoIterator<Item = impl Into<Bytes>>) -> LockRequest {
        self.lock_owner().lock_all(keys)
    }

    /// Returns a new owner, whose requests are re-entrant and share deadlock detection.
    #[must_use]
    pub fn lock_owner(&self) -> LockOwner {
        LockOwner { engine: self.engine.clone(), number: self.engine.locks().new_owner() }
    }

    /// Stands for election, and waits until this candidate leads. Candidates lead in the order of their calls,
    /// each until its guard is dropped or lost. `info` has at most 4 KiB, and is typically an address.
    pub fn elect(&self, name: impl Into<Bytes>, info: impl Into<Bytes>) -> LockRequest {
        self.lock_owner().request([name], Kind::Election(info.into())).wait(Duration::MAX)
    }

    /// Returns the current leader of an [election](Self::elect), if there is one.
    ///
    /// # Errors
    /// [`LockError::NoQuorum`] if no majority of the voters answers within five seconds.
    pub async fn leader(&self, name: impl Into<Bytes>) -> Result<Option<Leader>, LockError> {
        let leader = self.engine.locks().read_leader(name.into()).await?;
        Ok(leader.map(|(info, fence)| Leader { info, fence }))
    }
}
