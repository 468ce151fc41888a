//! Any node's way to the group: founding it, finding its leader, and sending batches and reads there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::messages::{Ask, Probed, Reply};
use super::raft::Failure;
use super::{ASK_TIMEOUT, LockService, PROBE_INTERVAL, TICK, TRANSFER_LIMIT, Target};
use crate::base::timeouts::SLOW_REPLY_TIMEOUT;
use crate::cluster::configuration::TooFewMembers;
use crate::cluster::lock_group::client::InFlight;
use crate::cluster::lock_group::command::{
    Answer, Applied, Batch, Commit, Expiry, FIELDS_BYTES, KeyState, NAME_BYTES_LIMIT, Operation, Outcome,
    Query, REQUEST_BYTES_LIMIT, VALUE_BYTES_LIMIT, Write,
};
use crate::cluster::lock_group::{LockError, voters, with_margin};
use crate::cluster::placement::GroupRecord;

/// How long a request waits for the group. It outlasts an election.
pub(crate) const PATIENCE: Duration = SLOW_REPLY_TIMEOUT;
/// The first and the longest pause between attempts to reach a leader.
const RETRY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));
/// How long the search for a direct way to the leader goes on after it has found a relay.
const RELAY_DELAY: Duration = Duration::from_millis(500);

/// Removes an operation from the queue when its caller stops waiting. Without a leader, nothing else would.
struct Withdrawal<'a> {
    service: &'a LockService,
    ticket: u64,
}

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        self.service.client.lock().cancel(self.ticket);
    }
}

impl LockService {
    /// Waits for `work`, but not beyond `deadline` or the end of the node.
    pub(super) async fn until<T>(
        &self,
        deadline: Instant,
        work: impl Future<Output = T>,
    ) -> Result<T, LockError> {
        tokio::select! {
            biased;
            done = timeout_at(deadline, work) => done.map_err(|_| LockError::NoQuorum),
            () = self.peers.stop.cancelled() => Err(LockError::Closed),
        }
    }

    /// Like [`until`](Self::until). If `work` `carries_values`, which may take any time to cross the links, it goes on
    /// for as long as the leader confirms that it leads.
    async fn while_led<T>(
        self: &Arc<Self>,
        deadline: Instant,
        carries_values: bool,
        work: impl Future<Output = T>,
    ) -> Result<T, LockError> {
        let leaderless = async {
            sleep_until(deadline).await;
            while carries_values
                && let Some(leader) = self.known_leader()
                && self.probe(leader).await == Some(Probed::Leads)
            {
                sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            done = self.until(deadline + TRANSFER_LIMIT, work) => done,
            () = leaderless => Err(LockError::NoQuorum),
        }
    }

    /// Waits until there is a group, and proposes one if necessary. Returns the deadline for the rest of the request.
    /// It is later for a new group, whose founding and first election take dozens of messages in a row.
    pub(super) async fn ensure_group(self: &Arc<Self>, deadline: Instant) -> Result<Instant, LockError> {
        if self.peers.stop.is_cancelled() || self.retiring.lock().contains(&self.me()) {
            return Err(LockError::Closed);
        }
        if self.record.borrow().is_some() {
            return Ok(deadline);
        }
        let mut records = self.record.subscribe();
        let mut failure = LockError::NoQuorum;
        let founding = async {
            while records.borrow_and_update().is_none() {
                match self.found() {
                    Err(TooFewMembers { members, max_nodes }) => {
                        failure = LockError::TooFewMembers { members, max_nodes };
                    }
                    Ok(()) => self.ask_member_to_found().await,
                }
                let _ = timeout(TICK, records.changed()).await;
            }
            Ok(deadline.max(Instant::now() + PATIENCE))
        };
        match self.until(deadline, founding).await {
            Err(LockError::NoQuorum) => Err(failure),
            founded => founded?,
        }
    }

    /// Proposes a group, if this node can.
    pub(super) fn found(&self) -> Result<(), TooFewMembers> {
        let id = self.random_id();
        // One lock covers both steps, because the evidence holds only for one configuration.
        let mut cluster = self.peers.replica.cluster.lock();
        let quiet = cluster.may_found_group()?;
        let view = cluster.group_view();
        let record = || GroupRecord::founded(id, quiet, voters::first(&view, &[view.me].into()));
        if view.can_amend && cluster.amend_group(None, Some(record())) {
            self.amended.notify_one();
        }
        Ok(())
    }

    async fn ask_member_to_found(self: &Arc<Self>) {
        let view = self.view();
        let member = view.live_members().next().filter(|_| !view.is_member(view.me));
        if let Some(node) = member.map(|member| member.incarnation) {
            // The caller asks again until the group exists.
            let _ = self.call(Target::voter(0, node), Ask::Found, ASK_TIMEOUT).await;
        }
    }

    /// Returns the leader, or else a voter that reaches it. Waits for as long as no voter claims to be one.
    pub(super) async fn find_leader(self: &Arc<Self>) -> Target {
        if let Some(leader) = self.known_leader() {
            return leader;
        }
        let _searching = self.search.lock().await;
        let mut records = self.record.subscribe();
        loop {
            if let Some(leader) = self.known_leader() {
                return leader;
            }
            let record = records.borrow_and_update().clone();
            let search = async {
                let Some(record) = &record else { return std::future::pending().await };
                let voters = record.all_voters().map(|voter| Target::voter(record.id, voter.incarnation));
                let relays = self.relays(record);
                let searches = voters.chain(relays).map(|target| Box::pin(self.until_leads(target)));
                select_all(Vec::from_iter(searches)).await.0
            };
            tokio::select! {
                biased;
                _ = records.changed() => {}
                leader = search => *self.leader.lock() = Some(leader),
            }
        }
    }

    pub(super) fn known_leader(&self) -> Option<Target> {
        let group = self.record.borrow().as_ref()?.id;
        self.leader.lock().filter(|leader| leader.group == group)
    }

    /// Returns the other voters as ways to the leader.
    pub(super) fn relays(&self, record: &GroupRecord) -> Vec<Target> {
        let others = record.all_voters().map(|voter| voter.incarnation).filter(|node| *node != self.me());
        others.map(|node| Target::relay(record.id, node)).collect()
    }

    async fn until_leads(self: &Arc<Self>, target: Target) -> Target {
        let mut pause = RETRY.0;
        while self.probe(target).await != Some(Probed::Leads) {
            sleep(pause).await;
            pause = (pause + pause / 4).min(RETRY.1);
        }
        if target.is_relay {
            sleep(RELAY_DELAY).await;
        }
        target
    }

    /// Sends a request to the leader, and waits for as long as that leads. After a failure, it is searched for again.
    pub(super) async fn call_leader(self: &Arc<Self>, leader: Target, ask: Ask) -> Result<Reply, Failure> {
        let reply = self.call_while(leader, ask, |probed| probed == Probed::Leads).await;
        if reply.is_err() {
            self.leader.lock().take_if(|known| *known == leader);
            sleep(RETRY.0).await;
        }
        reply
    }

    /// Sends this node's operations, one batch at a time.
    pub(super) async fn send_loop(self: Arc<Self>) {
        let mut session = None;
        loop {
            let idle_ms = self.client.lock().idle_ms(self.peers.replica.clock.moment());
            if idle_ms != Some(0) {
                // Timers stop while the machine is suspended, but leases do not.
                let pause = Duration::from_millis(idle_ms.unwrap_or(0)).min(5 * TICK);
                tokio::select! {
                    biased;
                    () = self.submitted.notified() => {}
                    () = sleep(pause), if idle_ms.is_some() => {}
                }
                continue;
            }
            let leader = self.find_leader().await;
            let Some(number) = session else {
                if let Ok(Reply::Applied(Applied::Session(number))) =
                    self.call_leader(leader, Ask::Open).await
                {
                    session = Some(number);
                }
                continue;
            };
            let batch = self.client.lock().take_batch(self.peers.replica.clock.moment());
            if let Some(batch) = batch
                && !self.deliver(batch, number, leader).await
            {
                session = None;
            }
        }
    }

    /// Sends a batch until its outcome is known, or no caller waits for it. Returns whether the session is valid.
    async fn deliver(self: &Arc<Self>, batch: InFlight, session: u64, mut leader: Target) -> bool {
        let mut is_in_doubt = false;
        let mut has_session = true;
        loop {
            let sent =
                Batch { node: self.me(), session, sequence: batch.sequence, operations: batch.operations() };
            match self.call_leader(leader, Ask::Submit(sent)).await {
                Ok(Reply::Applied(Applied::Outcomes(outcomes))) => {
                    let mut client = self.client.lock();
                    client.finish(batch, outcomes, self.peers.replica.clock.moment());
                    if client.has_waiters() {
                        self.queued.notify_one();
                    }
                    return true;
                }
                Ok(Reply::Applied(Applied::NoSession)) => has_session = false,
                Err(Failure::NotExecuted) => {}
                Ok(_) | Err(Failure::Unknown) => is_in_doubt = true,
            }
            // Only the same session can tell whether the batch has already taken effect.
            if !is_in_doubt || !has_session {
                break;
            }
            let abandoned = async {
                while batch.is_awaited() {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                biased;
                () = abandoned => break,
                found = self.find_leader() => leader = found,
            }
        }
        let mut client = self.client.lock();
        if is_in_doubt {
            client.abandon(batch);
        } else {
            client.give_back(batch);
        }
        has_session
    }

    pub(super) fn submit(
        &self,
        make: impl FnOnce(u64) -> Operation,
    ) -> Result<(u64, oneshot::Receiver<Outcome>), LockError> {
        let submitted = self.client.lock().submit(make).ok_or(LockError::Contended)?;
        self.submitted.notify_one();
        Ok(submitted)
    }

    /// Waits for the outcome of a submitted operation, and turns the refusals of all operations into errors.
    pub(super) async fn outcome(
        self: &Arc<Self>,
        ticket: u64,
        outcome: oneshot::Receiver<Outcome>,
        deadline: Instant,
        carries_values: bool,
    ) -> Result<Outcome, LockError> {
        let _withdrawn = Withdrawal { service: self, ticket };
        match self.while_led(deadline, carries_values, outcome).await {
            Ok(Ok(Outcome::Full)) => Err(LockError::Full),
            Ok(Ok(Outcome::Quarantine { remaining_ms })) => {
                Err(LockError::Quarantine { remaining: Duration::from_millis(remaining_ms) })
            }
            Ok(Ok(outcome)) => Ok(outcome),
            Err(error) if self.client.lock().cancel(ticket) => Err(error),
            _ => Err(LockError::Unconfirmed),
        }
    }

    /// Applies writes if the keys have the expected versions. Returns their new version, and whether others
    /// compete for them; or `None` if a key has another version.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        mut commit: Commit,
        deadline: Instant,
    ) -> Result<Option<(u64, bool)>, LockError> {
        LockError::check_size("the change", commit.bytes(), REQUEST_BYTES_LIMIT)?;
        for (key, write) in &commit.writes {
            LockError::check_size("the name", key.len(), NAME_BYTES_LIMIT)?;
            LockError::check_size("the value", write.value().map_or(0, Bytes::len), VALUE_BYTES_LIMIT)?;
            let limit_ms = self.peers.replica.strong.lease_limit_ms(key)?.unwrap_or(0);
            if let Write::Set(_, Expiry::AfterMs(lease_ms)) = write
                && (1..*lease_ms).contains(&limit_ms)
            {
                let [lease, limit] = [*lease_ms, limit_ms].map(Duration::from_millis);
                let namespace = self.peers.replica.namespaces.now().of(key).to_string();
                return Err(LockError::ExpiryTooLong { lease, limit, namespace });
            }
            commit.quarantine_ms = commit.quarantine_ms.max(with_margin(limit_ms));
        }
        let deadline = self.ensure_group(deadline).await?;
        let (ticket, outcome) = self.submit(|_| Operation::Commit(commit))?;
        Ok(match self.outcome(ticket, outcome, deadline, true).await? {
            Outcome::Committed { version, is_contended } => Some((version, is_contended)),
            _ => None,
        })
    }

    /// Returns the state of each key at one moment during the call.
    pub(crate) async fn read_keys(
        self: &Arc<Self>,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Vec<KeyState>, LockError> {
        for key in &keys {
            LockError::check_size("the name", key.len(), NAME_BYTES_LIMIT)?;
            self.peers.replica.strong.lease_limit_ms(key)?;
        }
        let bytes = keys.iter().map(|key| FIELDS_BYTES + key.len()).sum();
        LockError::check_size("the list of keys", bytes, REQUEST_BYTES_LIMIT)?;
        let deadline = self.ensure_group(deadline).await?;
        match self.read(Query::Keys(keys), deadline).await? {
            Answer::Keys(states) => Ok(states),
            Answer::TooLarge(bytes) => {
                Err(LockError::TooLarge { what: "the reply", bytes, limit: REQUEST_BYTES_LIMIT })
            }
            _ => Err(LockError::NoQuorum),
        }
    }

    /// Returns the information and the token of an election's leader.
    pub(crate) async fn read_leader(
        self: &Arc<Self>,
        name: Bytes,
    ) -> Result<Option<(Bytes, u64)>, LockError> {
        LockError::check_size("the name", name.len(), NAME_BYTES_LIMIT)?;
        let deadline = self.ensure_group(Instant::now() + PATIENCE).await?;
        let Answer::Leader(leader) = self.read(Query::Leader(name), deadline).await? else {
            return Err(LockError::NoQuorum);
        };
        Ok(leader)
    }

    pub(super) async fn read(self: &Arc<Self>, query: Query, deadline: Instant) -> Result<Answer, LockError> {
        let attempts = async {
            let _permit = self.reads.acquire().await;
            loop {
                let leader = self.find_leader().await;
                if let Ok(Reply::Answer(answer)) = self.call_leader(leader, Ask::Read(query.clone())).await {
                    return answer;
                }
            }
        };
        self.while_led(deadline, matches!(query, Query::Keys(_)), attempts).await
    }
}
