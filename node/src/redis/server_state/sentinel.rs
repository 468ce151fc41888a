//! Decides which node the Sentinel port names as the master, and tells its subscribers of each change.
//!
//! Every node executes or forwards every command, so a client works at any node that is alive. Naming the primary
//! only saves a hop, whereas naming a dead node can stall a client until that node returns.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::membership::{Member, MemberState, RedisAddr};
use crate::engine::Engine;
use crate::redis::config::MasterName;
use crate::services::pubsub::{Audience, PublishedMessage, Subscribers};
use crate::services::routing::PrimaryView;

/// How long a query waits for a failover to end. After that, its client had better ask another node.
const FAILOVER_LIMIT: Duration = Duration::from_secs(4);
/// The interval at which the members are read, and a failed probe is repeated.
const TICK: Duration = Duration::from_millis(100);

/// The state of the Sentinel port.
#[derive(Default)]
pub(crate) struct Sentinel {
    pub(crate) name: MasterName,
    /// The subscribers of this port, who must not receive the applications' messages.
    pub(crate) subscribers: Arc<Subscribers>,
    naming: watch::Sender<Naming>,
    /// The node that has answered the latest probe, and when that was sent. Waiting queries share one probe.
    probed: Mutex<Option<(NodeId, Instant)>>,
}

/// What the Sentinel port reports about the master.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Master {
    /// The address of the present master, or else of the latest one. `None` until there has been one.
    pub(crate) addr: Option<RedisAddr>,
    pub(crate) is_up: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Naming {
    node: Option<NodeId>,
    addr: Option<RedisAddr>,
    /// Since when there has been no master.
    missing_since: Option<Instant>,
}

impl Naming {
    /// Records the present master. Returns its address if the subscribers must be told.
    fn handle_choice(&mut self, master: Option<&Member>, now: Instant) -> Option<RedisAddr> {
        self.node = master.map(|master| master.node.clone());
        self.missing_since = master.is_none().then(|| self.missing_since.unwrap_or(now));
        let addr = master?.redis.clone().filter(|addr| Some(addr) != self.addr.as_ref())?;
        Some(self.addr.insert(addr).clone())
    }

    /// Returns until when a query that arrived at `asked` waits for a master that responds.
    fn deadline(&self, asked: Instant) -> Instant {
        self.missing_since.map_or(asked, |since| since.min(asked)) + FAILOVER_LIMIT
    }
}

impl Sentinel {
    /// Follows the primary and the members. Returns once the node is stopping.
    pub(crate) async fn follow(&self, engine: &Engine) {
        let mut views = engine.routing().watch_primary();
        while !engine.is_stopping() {
            let view = views.borrow_and_update().clone();
            self.refresh(engine, &view);
            let _ = timeout(TICK, views.changed()).await;
        }
    }

    fn refresh(&self, engine: &Engine, view: &PrimaryView) {
        // Joining can take minutes, and some clients ask no second Sentinel while the first one answers.
        let has_master = view.primary.is_some() || !view.has_one_primary || !engine.is_serving();
        let members = engine.advertised_members();
        let Some(me) = members.iter().find(|member| member.node == *engine.node()) else { return };
        let master = choose(me, &members, view.primary.as_ref()).filter(|_| has_master);
        let before = self.naming.borrow().clone();
        let mut naming = before.clone();
        let switched = naming.handle_choice(master, Instant::now());
        if naming != before {
            self.naming.send_replace(naming);
        }
        // The first master is published too, because a subscriber may still use the one from before a restart.
        if let Some((old, new)) = before.addr.or_else(|| me.redis.clone()).zip(switched) {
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
    pub(crate) fn master(&self) -> Master {
        let naming = self.naming.borrow();
        Master { addr: naming.addr.clone(), is_up: naming.node.is_some() }
    }

    /// Returns a master that has responded since the call. Clients ask the moment that their connection breaks,
    /// which is seconds before the members notice a crash, so this waits for the end of a failover.
    pub(crate) async fn responding_master(&self, engine: &Engine) -> Master {
        let asked = Instant::now();
        let mut changes = self.naming.subscribe();
        loop {
            let naming = changes.borrow_and_update().clone();
            let responded = async {
                match &naming.node {
                    Some(node) => self.await_response(engine, node, asked).await,
                    None => pending().await,
                }
            };
            let is_up = tokio::select! {
                biased;
                () = responded => true,
                () = sleep_until(naming.deadline(asked)) => false,
                Ok(()) = changes.changed() => continue,
            };
            return Master { addr: naming.addr, is_up };
        }
    }

    /// Waits until `node` has answered a probe that was sent after `asked`.
    async fn await_response(&self, engine: &Engine, node: &NodeId, asked: Instant) {
        if node == engine.node() {
            return;
        }
        let mut probed = self.probed.lock().await;
        while !probed.as_ref().is_some_and(|(responder, sent)| responder == node && *sent >= asked) {
            let sent = Instant::now();
            if engine.probe(node, FAILOVER_LIMIT).await {
                *probed = Some((node.clone(), sent));
            } else {
                sleep(TICK).await;
            }
        }
    }
}

/// Returns the primary if this node and its clients can reach it, and otherwise the first such member that is healthy.
fn choose<'a>(me: &Member, members: &'a [Member], primary: Option<&NodeId>) -> Option<&'a Member> {
    let mut reachable = members.iter().filter(|member| {
        (member.node == me.node || member.connected_ms.is_some())
            && member.redis.as_ref().is_some_and(|addr| !addr.is_local() || me.shares_machine_with(member))
    });
    let primary = reachable.clone().find(|member| Some(&member.node) == primary);
    primary.or_else(|| reachable.find(|member| member.state == MemberState::Healthy))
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
        let (members, mut naming, now) = (members([0; 4]), Naming::default(), Instant::now());
        let published = |at: Option<usize>| naming.handle_choice(at.map(|at| &members[at]), now).is_some();
        let choices = [None, Some(0), Some(0), None, Some(0), None, Some(1), Some(0)];
        assert_eq!(choices.map(published), [false, true, false, false, false, false, true, true]);
    }

    #[test]
    fn queries_wait_only_while_a_failover_may_be_in_progress() {
        let (mut naming, lost) = (Naming::default(), Instant::now());
        let later = lost + 2 * FAILOVER_LIMIT;
        naming.handle_choice(None, lost);
        naming.handle_choice(None, later);
        assert_eq!(naming.deadline(later), lost + FAILOVER_LIMIT);
        naming.handle_choice(members([0; 4]).first(), later);
        assert_eq!(naming.deadline(later), later + FAILOVER_LIMIT);
    }
}
