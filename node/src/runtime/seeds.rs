//! Resolves seeds that are host names, and resolves them again while they do not answer.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use rumour_transport::Transport;
use tokio::time::{Instant, sleep, timeout};

use super::Runtime;
use crate::base::lock_order::{Mutex, rank};
use crate::cluster::gossip::{DialPlan, SeedWait, WaitState};

/// Time between two lookups of a name.
const RESOLVE_PAUSE: Duration = Duration::from_secs(2);
/// The time after which the first lookup of a name is reported as slow.
pub(super) const SLOW_LOOKUP: Duration = Duration::from_secs(3);
/// How long a start waits for the first lookups. A resolver usually gives each silent name server 5 s.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a node without other seeds listens before it founds a cluster. Former peers dial it every second.
const LISTEN_TIME: Duration = Duration::from_millis(2_500);
/// Number of consecutive failed dials after which a name is resolved again, since its addresses may have
/// changed.
const FAILURES_BEFORE_LOOKUP: u32 = 3;

/// Maximum number of addresses kept for one name.
const ADDRESSES_LIMIT: usize = 256;

/// The seeds of a node, and what its dials have found out about addresses.
pub(super) struct AddressBook {
    pub(super) seeds: Vec<Seed>,
    pub(super) seed_wait: Mutex<SeedWait>,
    pub(super) dial_plan: Mutex<DialPlan>,
    /// Addresses that lead back to this node.
    pub(super) own_addrs: Mutex<BTreeSet<SocketAddr>, rank::OwnAddrs>,
    started: Instant,
    may_be_former_member: bool,
}

/// A seed as configured, with the addresses that it last resolved to.
pub(super) struct Seed {
    pub(super) text: String,
    pub(super) addrs: Mutex<Vec<SocketAddr>, rank::SeedAddrs>,
    pub(super) error: Mutex<Option<String>>,
    /// When the first lookup of the name ended, with or without an address.
    looked_up_at: OnceLock<Instant>,
}

impl AddressBook {
    pub(super) fn new(seeds: &[String], started: Instant, may_be_former_member: bool) -> Self {
        Self {
            seeds: seeds.iter().map(|text| Seed::new(text)).collect(),
            seed_wait: Mutex::default(),
            dial_plan: Mutex::default(),
            own_addrs: Mutex::default(),
            started,
            may_be_former_member,
        }
    }

    /// Returns the addresses that the seeds are known to have.
    pub(super) fn seed_addrs(&self) -> Vec<SocketAddr> {
        self.seeds.iter().flat_map(|seed| seed.addrs.lock().clone()).collect()
    }

    /// Returns the time by which every seed name had been looked up once, and former peers have had time to dial a node
    /// that knows none of them. While a lookup is still running, returns the time at which the node stops waiting for it.
    pub(super) fn seeds_known_at(&self) -> Instant {
        let started = self.started;
        let limit = started + FIRST_LOOKUP_TIMEOUT;
        let names = self.seeds.iter().filter(|seed| !seed.is_address());
        let listened = if self.depends_on_dials() { started + LISTEN_TIME } else { started };
        names
            .map(|seed| seed.looked_up_at.get().map_or(limit, |at| limit.min(*at)))
            .fold(listened, Instant::max)
    }

    /// Whether this node finds its cluster after a restart only if a peer dials it.
    pub(super) fn depends_on_dials(&self) -> bool {
        self.may_be_former_member && !self.has_other_seed()
    }

    /// Whether every seed has an address.
    pub(super) fn seeds_resolved(&self) -> bool {
        self.seeds.iter().all(|seed| !seed.addrs.lock().is_empty())
    }

    /// Whether a seed has an address that is not known to lead back to this node.
    fn has_other_seed(&self) -> bool {
        self.seed_addrs().iter().any(|addr| !self.own_addrs.lock().contains(addr))
    }

    /// Returns whether a peer is connected at one of a seed's addresses, or all its addresses lead back to
    /// this node.
    pub(super) fn is_reached(&self, seed: &Seed, transport: &Transport) -> bool {
        let addrs = seed.addrs.lock();
        let own = self.own_addrs.lock();
        let mut others = addrs.iter().filter(|addr| !own.contains(addr)).peekable();
        match others.peek() {
            Some(_) => others.any(|addr| transport.peer_at(*addr).is_some()),
            None => !addrs.is_empty(),
        }
    }

    /// Returns whether to resolve a seed again. A name that resolves only to this node may gain addresses as
    /// other nodes start and register.
    fn needs_lookup(&self, seed: &Seed) -> bool {
        // A silent address may be that of a node that has restarted under another one.
        if self.seed_wait.lock().is_waiting() {
            return true;
        }
        let addrs = seed.addrs.lock();
        let own = self.own_addrs.lock();
        let dials = self.dial_plan.lock();
        addrs.iter().all(|addr| {
            let failures = dials.trouble(*addr).map_or(0, |(failures, _)| failures);
            own.contains(addr) || failures >= FAILURES_BEFORE_LOOKUP
        })
    }
    /// Returns the silent seeds to report.
    pub(super) fn awaited_seeds(&self) -> Vec<String> {
        match self.seed_wait.lock().state() {
            WaitState::Waiting(seeds) => seeds.clone(),
            _ => Vec::new(),
        }
    }
}

impl Runtime {
    /// Keeps the addresses of named seeds current. A slow lookup delays only its own seed.
    pub(super) async fn seed_loop(self: Arc<Self>) {
        join_all(
            self.addresses.seeds.iter().filter(|seed| !seed.is_address()).map(|seed| self.follow_name(seed)),
        )
        .await;
    }

    /// Resolves a name whenever it has not led to another node yet, or its addresses no longer answer.
    async fn follow_name(&self, seed: &Seed) {
        loop {
            if self.addresses.needs_lookup(seed) {
                self.resolve(seed).await;
            }
            sleep(RESOLVE_PAUSE).await;
        }
    }

    /// Looks a name up. A failure keeps the addresses that were known.
    async fn resolve(&self, seed: &Seed) {
        let addrs = seed.look_up(self.transport.local_addr().ok()).await;
        if !addrs.is_empty() {
            if !self.replica.phase.is_serving() {
                self.joining.lock().learn(addrs.iter().copied());
            }
            *seed.addrs.lock() = addrs;
        }
        seed.looked_up_at.get_or_init(Instant::now);
        self.progress.notify_one();
    }

    /// Returns whether this node has met nobody, and a slow name server or a former peer may still lead to its cluster.
    pub(super) fn awaits_name_server(&self) -> bool {
        Instant::now() < self.addresses.seeds_known_at() && self.peers.connected().is_empty()
    }
}

impl Seed {
    fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            addrs: Mutex::new(text.parse().into_iter().collect()),
            error: Mutex::default(),
            looked_up_at: OnceLock::new(),
        }
    }

    pub(super) fn is_address(&self) -> bool {
        self.text.parse::<SocketAddr>().is_ok()
    }

    /// Returns the name's addresses. It waits as long as the system's resolver does, because that needs several
    /// seconds to pass over a silent name server, and a new lookup would begin with that server again.
    async fn look_up(&self, local: Option<SocketAddr>) -> Vec<SocketAddr> {
        let mut lookup = pin!(tokio::net::lookup_host(&self.text));
        let looked_up = timeout(SLOW_LOOKUP, &mut lookup).await;
        if looked_up.is_err() && self.looked_up_at.get().is_none() {
            self.set_error(Some("the name server has not answered yet".to_owned()));
        }
        let looked_up = match looked_up {
            Ok(looked_up) => looked_up,
            Err(_) => lookup.await,
        };
        match looked_up {
            Ok(addrs) => {
                let addrs = reachable(local, addrs);
                let error = "the name has no address in the listen address's IP family";
                self.set_error(addrs.is_empty().then(|| error.to_owned()));
                addrs
            }
            Err(error) => {
                self.set_error(Some(format!("the name cannot be resolved: {error}")));
                Vec::new()
            }
        }
    }

    fn set_error(&self, error: Option<String>) {
        let mut last_error = self.error.lock();
        if error != *last_error
            && let Some(error) = &error
        {
            tracing::warn!(seed = self.text, "cannot find a seed: {error}");
        }
        *last_error = error;
    }
}

/// Returns the addresses that a socket bound to `local` can send to. An IPv4 socket cannot reach IPv6
/// addresses.
pub(super) fn reachable(
    local: Option<SocketAddr>,
    addrs: impl Iterator<Item = SocketAddr>,
) -> Vec<SocketAddr> {
    let ipv4_only = local.is_some_and(|local| local.is_ipv4());
    let mut seen = BTreeSet::new();
    addrs.filter(|addr| (addr.is_ipv4() || !ipv4_only) && seen.insert(*addr)).take(ADDRESSES_LIMIT).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_node_skips_ipv6_seed_addresses() {
        let addr = |text: &str| text.parse::<SocketAddr>().expect("an address");
        let found = [addr("[::1]:7400"), addr("127.0.0.1:7400"), addr("127.0.0.2:7400")];
        let from = |local: &str| reachable(Some(addr(local)), found.into_iter());
        assert_eq!(from("0.0.0.0:7400"), found[1..]);
        assert_eq!(from("[::]:7400"), found);
    }
}
