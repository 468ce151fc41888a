//! Resolves seeds that are host names, and resolves them again while they do not answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Runtime, Seed};

/// Time between two rounds of look-ups.
const RESOLVE_PAUSE: Duration = Duration::from_secs(2);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of consecutive failed dials after which a name is resolved again, since its addresses may have
/// changed.
const FAILURES_BEFORE_LOOKUP: u32 = 3;

/// Maximum number of addresses kept for one name.
const ADDRESSES_LIMIT: usize = 256;

impl Seed {
    pub(super) fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            addrs: parking_lot::Mutex::new(text.parse().into_iter().collect()),
            error: parking_lot::Mutex::default(),
        }
    }
}

impl Runtime {
    /// Keeps the addresses of named seeds current. An unresponsive name server delays only this task.
    pub(super) async fn seed_loop(self: Arc<Self>) {
        if self.seeds.iter().all(Seed::is_address) {
            return;
        }
        loop {
            sleep(RESOLVE_PAUSE).await;
            self.resolve_seeds().await;
        }
    }

    /// Concurrently resolves the seed names that have not led to another node yet, or whose addresses no
    /// longer answer.
    pub(super) async fn resolve_seeds(&self) {
        let local = self.transport.local_addr().ok();
        let open = self.seeds.iter().filter(|seed| !seed.is_address() && self.needs_lookup(seed));
        join_all(open.map(|seed| seed.resolve(local))).await;
        if !self.replica.phase.is_serving() {
            // The join also waits for the seeds that are host names.
            self.joining.lock().learn(self.seeds.iter().flat_map(|seed| seed.addrs.lock().clone()));
        }
        self.progress.notify_one();
    }

    /// Whether every seed has an address.
    pub(super) fn seeds_resolved(&self) -> bool {
        self.seeds.iter().all(|seed| !seed.addrs.lock().is_empty())
    }

    /// Whether this node has seeds, and all their addresses lead back to it.
    pub(super) fn is_own_only_seed(&self) -> bool {
        let is_own = |seed: &Seed| seed.addrs.lock().iter().all(|addr| self.own_addrs.lock().contains(addr));
        !self.seeds.is_empty() && self.seeds_resolved() && self.seeds.iter().all(is_own)
    }

    /// Returns whether a peer is connected at one of a seed's addresses, or all its addresses lead back to
    /// this node.
    pub(super) fn is_reached(&self, seed: &Seed) -> bool {
        let transport = &self.transport;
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
}

impl Seed {
    fn is_address(&self) -> bool {
        self.text.parse::<SocketAddr>().is_ok()
    }

    /// Looks the name up; a failure keeps the addresses that were known.
    async fn resolve(&self, local: Option<SocketAddr>) {
        let looked_up = timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(&self.text)).await;
        let (addrs, error) = match looked_up {
            Ok(Ok(addrs)) => match reachable(local, addrs) {
                addrs if addrs.is_empty() => {
                    (addrs, Some("the name has no address in the listen address's IP family".to_owned()))
                }
                addrs => (addrs, None),
            },
            Ok(Err(error)) => (Vec::new(), Some(format!("the name cannot be resolved: {error}"))),
            Err(_) => (Vec::new(), Some("the name lookup timed out".to_owned())),
        };
        if !addrs.is_empty() {
            *self.addrs.lock() = addrs;
        }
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
fn reachable(local: Option<SocketAddr>, addrs: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let ipv4_only = local.is_some_and(|local| local.is_ipv4());
    addrs.filter(|addr| addr.is_ipv4() || !ipv4_only).take(ADDRESSES_LIMIT).collect()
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
