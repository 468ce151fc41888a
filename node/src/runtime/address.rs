//! Finds the address at which peers reach this node, and follows its changes.
//!
//! The first address also names the incarnation in gossip, so later ones are published beside it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rumour_transport::Peer;
use tokio::time::{sleep, timeout};

use super::Runtime;
use super::seeds::{SLOW_LOOKUP, reachable};
use crate::replica::config::Config;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Addresses that are reserved for documentation, and so use the default routes.
const ELSEWHERE: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
];

/// The settings that decide a node's address.
pub(super) enum AddressSource {
    Fixed(SocketAddr),
    /// A host name with a port, and the listen address.
    Name(String, SocketAddr),
    /// The interface that leads to the other nodes, because this one listens on all.
    Routes(SocketAddr),
}

impl AddressSource {
    pub(super) fn of(config: &Config) -> Self {
        match &config.advertise {
            Some(text) => text.parse().map_or_else(|_| Self::Name(text.clone(), config.listen), Self::Fixed),
            None if config.listen.ip().is_unspecified() => Self::Routes(config.listen),
            None => Self::Fixed(config.listen),
        }
    }

    /// Returns the address to start with. A name that is not resolved soon is left to
    /// [`address_loop`](Runtime::address_loop).
    pub(super) async fn first_address(&self, seeds: &[String]) -> SocketAddr {
        let listen = match self {
            Self::Fixed(addr) => return *addr,
            Self::Routes(listen) => *listen,
            Self::Name(name, listen) => {
                if let Ok([addr, ..]) = timeout(SLOW_LOOKUP, look_up(name, *listen)).await.as_deref() {
                    return *addr;
                }
                tracing::warn!(
                    name,
                    "the name to advertise has no address yet: advertising an interface instead"
                );
                *listen
            }
        };
        if !listen.ip().is_unspecified() {
            return listen;
        }
        let to_seeds = timeout(SLOW_LOOKUP, route_to_seeds(seeds, listen)).await.ok().flatten();
        // A machine's own name often leads to loopback, so only a numeric seed shows that the cluster is local.
        let to_local_seed = || seeds.iter().find_map(|seed| route_to(seed.parse().ok()?));
        let ip = to_seeds.or_else(to_local_seed).or_else(|| default_route(listen)).unwrap_or_else(|| {
            tracing::warn!("no network route: peers on other hosts cannot reach this node yet");
            if listen.is_ipv6() { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() }
        });
        SocketAddr::new(ip, listen.port())
    }
}

impl Runtime {
    /// Keeps the advertised address current. It stays while it is among those that could be chosen.
    pub(super) async fn address_loop(self: Arc<Self>, source: AddressSource) {
        loop {
            let current = self.peers.addr();
            let choices = match &source {
                AddressSource::Fixed(_) => return,
                AddressSource::Name(name, listen) => look_up(name, *listen).await,
                AddressSource::Routes(listen) => {
                    let ips = self.routes_to_others(*listen, current.ip());
                    Vec::from_iter(ips.into_iter().map(|ip| SocketAddr::new(ip, current.port())))
                }
            };
            if let Some(addr) = choices.first().filter(|_| !choices.contains(&current)) {
                tracing::info!(%addr, before = %current, "this node's address has changed");
                self.peers.set_addr(*addr);
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the local addresses that lead to the nodes on other machines. Without such nodes, the default route
    /// replaces a `current` address that is gone.
    fn routes_to_others(&self, listen: SocketAddr, current: IpAddr) -> Vec<IpAddr> {
        let mut others = Vec::from_iter(self.peers.met_owners().iter().map(Peer::remote_addr));
        others.extend(self.addresses.seed_addrs());
        let mut ips = Vec::from_iter(others.into_iter().filter_map(route_to).filter(|ip| !ip.is_loopback()));
        if ips.is_empty() && UdpSocket::bind((current, 0)).is_err() {
            ips.extend(default_route(listen));
        }
        ips
    }
}

/// Returns the addresses of a name that suit the listen address, with those of loopback last.
async fn look_up(name: &str, listen: SocketAddr) -> Vec<SocketAddr> {
    let mut addrs =
        tokio::net::lookup_host(name).await.map_or_default(|addrs| reachable(Some(listen), addrs));
    addrs.sort_by_key(|addr| addr.ip().is_loopback());
    addrs
}

/// Returns the local address that leads to a seed on another machine. Numeric seeds are tried first, in their order.
async fn route_to_seeds(seeds: &[String], listen: SocketAddr) -> Option<IpAddr> {
    let mut lookups = FuturesUnordered::from_iter(seeds.iter().map(|seed| look_up(seed, listen)));
    while let Some(addrs) = lookups.next().await {
        if let Some(ip) = addrs.into_iter().filter_map(route_to).find(|ip| !ip.is_loopback()) {
            return Some(ip);
        }
    }
    None
}

fn default_route(listen: SocketAddr) -> Option<IpAddr> {
    reachable(Some(listen), ELSEWHERE.into_iter()).into_iter().find_map(route_to)
}

/// Returns the local address from which packets to `to` leave. Connecting a UDP socket sends nothing.
fn route_to(mut to: SocketAddr) -> Option<IpAddr> {
    to.set_ip(to.ip().to_canonical());
    let any: IpAddr = if to.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
