//! Decides which node the Sentinel port names as the master, and tells its subscribers of each change.
//!
//! Every node executes or forwards every command, so a client works at any node that is alive. Naming the primary
//! only saves a hop, whereas naming a dead node can stall a client until that node returns.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use crate::cluster::gossip::{Member, MemberState, RedisAddr};
use crate::engine::Engine;
use crate::ports::redis::acl::Users;
use crate::ports::redis::config::MasterName;
use crate::ports::redis::server_state::cluster_view::{advertised_members, is_in_minority, is_stopping};
use crate::protocols::peers::{Probe, Rpc};
use crate::protocols::pubsub::{Audience, PublishedMessage, Subscribers};

/// How long a query waits for another node in each step. Clients give a Sentinel a few hundred milliseconds.
const STEP_LIMIT: Duration = Duration::from_millis(50);
/// How long a joining node waits to learn of the primary before it names another member.
const JOIN_PATIENCE: Duration = Duration::from_secs(4);
/// How long a failover takes at most, unless links are slow.
const FAILOVER_LIMIT: Duration = Duration::from_secs(4);
/// The interval at which the members are read.
const TICK: Duration = Duration::from_millis(100);

/// The state of the Sentinel port.
#[derive(Default)]
pub(crate) struct Sentinel {
    pub(crate) name: MasterName,
    /// The users of this port, unless it shares those of the Redis port.
    pub(crate) users: Option<Users>,
    /// The subscribers of this port, who must not receive the applications' messages.
    pub(crate) subscribers: Arc<Subscribers>,
    /// The latest published master. It stays during a handover.
    named: watch::Sender<Option<Member>>,
    /// Waiting queries share one check.
    checked: Mutex<Option<ExitCheck>>,
}

struct ExitCheck {
    node: NodeId,
    began: Instant,
    has_exited: bool,
}

/// What the Sentinel port reports about the master.
#[derive(Debug)]
pub(crate) struct Master {
    /// The present master, or else the latest one. `None` until there has been one, and without a Sentinel port.
    pub(crate) member: Option<Member>,
    pub(crate) is_up: bool,
}

impl Master {
    pub(crate) fn addr(&self) -> Option<&RedisAddr> {
        self.member.as_ref()?.redis.as_ref()
    }

    /// Returns the members that are listed as replicas of this master.
    pub(crate) fn replicas(&self, engine: &Engine) -> Vec<ListedReplica> {
        let Some(master) = &self.member else { return Vec::new() };
        let members = advertised_members(engine);
        let Some(me) = members.iter().find(|member| member.node == *engine.node()) else { return Vec::new() };
        let list = |member: &Member| {
            Some(ListedReplica {
                member: member.clone(),
                addr: client_addr(me, member)?.clone(),
                is_up: self.is_up && is_connected(me, member) && member.state == MemberState::Healthy,
            })
        };
        members
            .iter()
            .filter(|member| member.node != master.node && can_report_replica_role(engine, &member.node))
            .filter_map(list)
            .collect()
    }
}

/// What the Sentinel port reports about another member than the master.
#[derive(Debug)]
pub(crate) struct ListedReplica {
    pub(crate) member: Member,
    pub(crate) addr: RedisAddr,
    pub(crate) is_up: bool,
}

impl Sentinel {
    /// Follows the primary and the members. Returns once the node is stopping.
    pub(crate) async fn follow(&self, engine: &Engine) {
        let started = Instant::now();
        let mut views = engine.routing().watch_primary();
        while !is_stopping(engine) {
            let view = views.borrow_and_update().clone();
            // Joining can take minutes, and some clients ask no second Sentinel while the first one answers. An
            // early guess would make subscribers drop their connections to a healthy primary.
            let must_guess =
                !engine.is_serving() && self.named.borrow().is_none() && started.elapsed() >= JOIN_PATIENCE;
            if view.primary.is_some() || !view.has_one_primary || must_guess {
                self.refresh(engine, view.primary.as_ref());
            }
            let _ = timeout(TICK, views.changed()).await;
        }
    }

    fn refresh(&self, engine: &Engine, primary: Option<&NodeId>) {
        let members = advertised_members(engine);
        let Some(me) = members.iter().find(|member| member.node == *engine.node()) else { return };
        let Some(master) = choose(me, &members, primary) else { return };
        let before = self.named.send_replace(Some(master.clone()));
        if let Some((old, new)) = switch(me, before.as_ref(), master) {
            let name = &self.name;
            let old = format!("{} {}", old.host(), old.port());
            self.publish("+sdown", format!("master {name} {old}"));
            self.publish("+switch-master", format!("{name} {old} {} {}", new.host(), new.port()));
        }
    }

    fn publish(&self, channel: &'static str, payload: String) {
        let message = PublishedMessage {
            audience: Audience::Channel,
            channel: channel.into(),
            payload: payload.into(),
        };
        self.subscribers.deliver(&Arc::new(message));
    }

    /// Returns the master as it is known now.
    pub(crate) fn master(&self, engine: &Engine) -> Master {
        let member = self.named.borrow().clone();
        let is_up = member.is_some() && !(engine.is_serving() && is_in_minority(engine));
        Master { member, is_up }
    }

    /// Returns the master to which a client should connect.
    ///
    /// Clients ask the moment that their connection breaks, which is seconds before the members notice a crash. The
    /// likely successor then stands in, and holds their commands. A master that is merely late stays named, because
    /// clients that leave it resend commands which it may still execute.
    pub(crate) async fn living_master(&self, engine: &Engine) -> Master {
        // A node that has just started may be about to name its first master.
        let mut changes = self.named.subscribe();
        let _ = timeout(STEP_LIMIT, changes.wait_for(Option::is_some)).await;

        let master = self.master(engine);
        let Some(named) = &master.member else { return master };
        if !master.is_up || named.node == *engine.node() {
            return master;
        }
        let mut members = advertised_members(engine);
        if self.has_exited(engine, named).await {
            members.retain(|member| member.node != named.node);
        }
        let me = members.iter().find(|member| member.node == *engine.node());
        match me.and_then(|me| choose(me, &members, Some(&named.node))) {
            Some(member) => Master { member: Some(member.clone()), is_up: true },
            None => Master { is_up: false, ..master },
        }
    }

    /// Waits for the end of the failover, if another member stands in for the master.
    pub(crate) async fn await_successor(&self, engine: &Engine) {
        let Some(former) = self.master(engine).member else { return };
        let is_other = |named: &Option<Member>| named.as_ref().is_some_and(|named| named.node != former.node);
        let living = self.living_master(engine).await;
        if is_other(&living.member) {
            let mut changes = self.named.subscribe();
            let _ = timeout(FAILOVER_LIMIT, changes.wait_for(is_other)).await;
        }
    }

    /// Returns whether a member neither answers a probe nor listens on its Redis port.
    async fn has_exited(&self, engine: &Engine, member: &Member) -> bool {
        let asked = Instant::now();
        let mut checked = self.checked.lock().await;
        if let Some(check) =
            checked.as_ref().filter(|check| check.node == member.node && check.began >= asked)
        {
            return check.has_exited;
        }
        let began = Instant::now();
        let has_exited = !probe(engine, &member.node, STEP_LIMIT).await && refuses_clients(member).await;
        *checked = Some(ExitCheck { node: member.node.clone(), began, has_exited });
        has_exited
    }
}

async fn refuses_clients(member: &Member) -> bool {
    let ip = member.addr.ip();
    // Any other advertised host may lead elsewhere from here than from the clients.
    let Some(addr) = member.redis.as_ref().filter(|addr| addr.host().parse::<IpAddr>() == Ok(ip)) else {
        return false;
    };
    let connected = timeout(STEP_LIMIT, TcpStream::connect((ip, addr.port()))).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// Returns the old and the new address, if the subscribers must be notified. The first master is published too,
/// because a subscriber may still use the one from before a restart.
fn switch<'a>(
    me: &'a Member,
    before: Option<&'a Member>,
    master: &'a Member,
) -> Option<(&'a RedisAddr, &'a RedisAddr)> {
    let old = before.unwrap_or(me).redis.as_ref()?;
    let new = master.redis.as_ref()?;
    (before.is_none() || old != new).then_some((old, new))
}

fn is_connected(me: &Member, member: &Member) -> bool {
    member.node == me.node || member.connected_ms.is_some()
}

/// Returns a member's Redis address, if this node's clients can reach it.
fn client_addr<'a>(me: &Member, member: &'a Member) -> Option<&'a RedisAddr> {
    member.redis.as_ref().filter(|addr| !addr.is_local() || me.shares_machine_with(member))
}

/// Returns the primary if this node and its clients can reach it, and otherwise the first such member that is healthy.
fn choose<'a>(me: &Member, members: &'a [Member], primary: Option<&NodeId>) -> Option<&'a Member> {
    let mut reachable =
        members.iter().filter(|member| is_connected(me, member) && client_addr(me, member).is_some());
    let primary = reachable.clone().find(|member| Some(&member.node) == primary);
    primary.or_else(|| reachable.find(|member| member.state == MemberState::Healthy))
}

/// Returns whether a member would confirm to a Sentinel client that it is a replica. A member without a Sentinel
/// port would not.
fn can_report_replica_role(engine: &Engine, node: &NodeId) -> bool {
    node == engine.node() || engine.services().peers.view.lock().sentinel(node).is_some()
}

/// Returns whether a member answers a request within `timeout`.
async fn probe(engine: &Engine, node: &NodeId, timeout: Duration) -> bool {
    match engine.services().peers.by_name(node) {
        Some(peer) => Probe.send(&peer, timeout).await.is_ok(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    /// Creates three connected members on different machines, whose Redis ports listen on `redis`.
    fn members(redis: [u8; 4]) -> Vec<Member> {
        let member = |number: u8| {
            let addr = SocketAddr::from(([10, 0, 0, number], 7400));
            Member {
                node: format!("n{number}").parse().unwrap(),
                addr,
                incarnation: 1,
                started_ms: 1,
                state: MemberState::Healthy,
                redis: Some(RedisAddr::listening((redis, 6379).into(), addr.ip())),
                connected_ms: Some(1),
            }
        };
        (0..3).map(member).collect()
    }

    /// Returns the index of the member that the last member names.
    fn chosen(members: &[Member], primary: Option<usize>) -> Option<usize> {
        let master = choose(&members[2], members, primary.map(|at| &members[at].node))?;
        members.iter().position(|member| member == master)
    }

    #[test]
    fn a_healthy_member_stands_in_for_a_primary_that_cannot_be_reached() {
        let mut members = members([0; 4]);
        assert_eq!((chosen(&members, Some(1)), chosen(&members, None)), (Some(1), Some(0)));
        members[0].state = MemberState::Suspect;
        assert_eq!((chosen(&members, Some(0)), chosen(&members, None)), (Some(0), Some(1)));
        members[0].connected_ms = None;
        assert_eq!(chosen(&members, Some(0)), Some(1));
        members[1].redis = None;
        assert_eq!(chosen(&members, Some(1)), Some(2));
    }

    #[test]
    fn a_loopback_port_of_another_machine_is_not_named() {
        assert_eq!(chosen(&members([127, 0, 0, 1]), Some(0)), Some(2));
    }

    #[test]
    fn only_a_new_address_is_published() {
        let members = members([0; 4]);
        let mut before = None;
        let published = |at: usize| switch(&members[0], before.replace(&members[at]), &members[at]).is_some();
        assert_eq!([0, 0, 1, 1, 0].map(published), [true, false, true, false, true]);
    }
}
