//! Answers the requests of other nodes, and of this node itself.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{PeerInfo, RequestRefused};
use tokio::time::timeout;

use super::messages::{Ask, GroupRequest, Probed, RelayedRequest, Reply, Sender};
use super::raft::{Failure, RaftRequest, Response, Voter};
use super::{LockService, TRANSFER_LIMIT};
use crate::cluster::lock_group::command::{Batch, Command, LeaderStamp, Query};
use crate::protocols::peers::{Serve, unavailable};

/// How long a request for grants stays open.
const POLL_TIME: Duration = Duration::from_secs(1);
/// How long a message waits for the record of its generation, which its sender may have learned first.
const RECORD_DELAY: Duration = Duration::from_millis(500);

impl Serve<RaftRequest> for LockService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: RaftRequest,
    ) -> Result<Response, RequestRefused> {
        let RaftRequest { group, to, message } = request;
        let voter = async {
            (to == self.me()).then_some(())?;
            self.await_generation(group).await;
            // A node that is about to stop must not become a voter again.
            let record = self.record()?;
            (record.includes(to) || !self.retiring.lock().contains(&to)).then_some(())?;
            self.take_seat(group).await?.handle(&self.peers.sender(from).ok()?, message).await
        };
        voter.await.ok_or_else(|| unavailable("this node takes no part in that generation of the lock group"))
    }
}

impl Serve<GroupRequest> for LockService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: GroupRequest,
    ) -> Result<Reply, RequestRefused> {
        let GroupRequest { group, to, ask } = request;
        if to != self.me() {
            return Ok(Reply::Refused);
        }
        Ok(self.answer(&from.into(), group, ask).await)
    }
}

impl Serve<RelayedRequest> for LockService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: RelayedRequest,
    ) -> Result<Reply, RequestRefused> {
        let is_first_hop = from.incarnation == request.sender.incarnation;
        let leader = self.voter(request.group).and_then(|voter| voter.leader());
        Ok(match leader {
            Some(leader) if leader == self.me() => {
                self.answer(&request.sender, request.group, request.ask).await
            }
            Some(leader) if is_first_hop => self.send(leader, request, TRANSFER_LIMIT).await,
            _ => Reply::Refused,
        })
    }
}

impl LockService {
    async fn await_generation(&self, group: u64) {
        let mut records = self.record.subscribe();
        let known = records.wait_for(|record| record.as_ref().is_some_and(|record| record.id == group));
        // The caller checks the generation again.
        let _ = timeout(RECORD_DELAY, known).await.map(drop);
    }

    pub(super) async fn answer(&self, from: &Sender, group: u64, ask: Ask) -> Reply {
        let leader = || self.voter(group).filter(|voter| voter.leads() && voter.has_state());
        let reply = async {
            Some(match ask {
                Ask::Found => {
                    (self.peers.is_met(&from.node) && self.found().is_ok()).then_some(Reply::Done)?
                }
                Ask::Probe => Reply::Probed(self.probed(group)?),
                Ask::Open => {
                    let node = from.incarnation;
                    let name = from.node.clone();
                    write(&*leader()?, Command::Open { node, name, now_us: self.now_us() }).await
                }
                Ask::Submit(batch) => self.propose(&*leader()?, batch).await?,
                Ask::Read(query) => self.answer_query(&*leader()?, &query).await?,
                Ask::Poll { after } => Reply::Grants(grants(&*leader()?, from.incarnation, after).await),
                Ask::Retire => {
                    leader()?;
                    self.retiring.lock().insert(from.incarnation);
                    Reply::Done
                }
                Ask::Seal { recoveries } => {
                    self.await_generation(group).await;
                    Reply::Sealed(self.seal(group, recoveries).await?)
                }
                Ask::Heritage { id, index } => {
                    let seat = self.seat.lock();
                    let (_, image) = seat.heritage.as_ref().filter(|(held, _)| *held == id)?;
                    Reply::Part(image.parts.get(index)?.clone(), image.parts.len())
                }
                Ask::Timers(range) => Reply::Timers(
                    self.voter(group)?
                        .machine(|machine, now_ms| Some(machine.state()?.readings(range, now_ms)))?,
                ),
            })
        };
        reply.await.unwrap_or(Reply::Refused)
    }

    fn probed(&self, group: u64) -> Option<Probed> {
        self.record().filter(|record| record.id == group)?;
        Some(match self.voter(group).filter(|voter| voter.leads()) {
            _ if self.is_sealed(group) => Probed::Sealed,
            Some(leader) if leader.has_state() => Probed::Leads,
            Some(_) if self.progress.is_recent() => Probed::Imports,
            _ => Probed::Follows,
        })
    }

    /// Returns the time for tokens. It follows the other nodes' clocks while this node's is faulty.
    pub(super) fn now_us(&self) -> u64 {
        self.peers.replica.clock.now_ms().saturating_mul(1_000)
    }

    /// Returns whether every node that can exist is a member.
    pub(super) fn has_all_nodes(&self) -> bool {
        let cluster = self.peers.replica.cluster.lock();
        let members = cluster.configuration().map_or(0, |known| known.members().len());
        cluster.lock_settings().max_nodes.is_some_and(|max_nodes| members >= max_nodes)
    }

    async fn propose(&self, leader: &Voter, batch: Batch) -> Option<Reply> {
        let quiet_ms = leader.machine(|machine, now_ms| Some(machine.state()?.quiet_ms(now_ms)))?;
        let stamp = LeaderStamp { now_us: self.now_us(), quiet_ms, has_all_nodes: self.has_all_nodes() };
        Some(write(leader, Command::Batch(stamp, batch)).await)
    }

    async fn answer_query(&self, leader: &Voter, query: &Query) -> Option<Reply> {
        // An expired key must not be visible just because the next tick has not come yet.
        self.expire_leases(leader).await;
        leader.confirm_leadership().await.then_some(())?;
        leader.machine(|machine, now_ms| Some(Reply::Answer(machine.state()?.answer(query, now_ms))))
    }
}

async fn write(leader: &Voter, command: Command) -> Reply {
    match leader.write(command).await {
        Ok(applied) => Reply::Applied(applied),
        Err(Failure::NotExecuted) => Reply::Refused,
        Err(Failure::Unknown) => Reply::Unknown,
    }
}

/// Waits briefly for grants to a node. They are committed, so it does not matter whether this node still leads.
async fn grants(leader: &Voter, node: u64, after: u64) -> Vec<(u64, u64)> {
    let granted = async {
        loop {
            let applied = pin!(leader.applied().notified());
            let grants = leader.machine(|machine, _| Some(machine.state()?.grants(node, after)));
            if let Some(grants) = grants.filter(|grants| !grants.is_empty()) {
                return grants;
            }
            applied.await;
        }
    };
    timeout(POLL_TIME, granted).await.unwrap_or_default()
}
