//! The nodes that a client can reach, and the routing of slots to them.
//!
//! Every node serves every key, so routing only saves a hop. Nodes that the client cannot reach are omitted.
//! A slot with no reachable owner is routed to this node.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rumour_transport::NodeId;

use crate::cluster::gossip::{Member, MemberState};
use crate::cluster::placement::OwnedRange;
use crate::engine::Engine;
use crate::ports::redis::server_state::Client;
use crate::ports::redis::server_state::cluster_view::{advertised_members, owned_ranges};

/// A member of the cluster whose Redis port the client can reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReachableNode {
    /// The node ID: 40 hexadecimal digits, as in Redis Cluster.
    pub(crate) id: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The port at which other members reach the node.
    pub(crate) peer_port: u16,
    pub(crate) state: MemberState,
    pub(crate) is_me: bool,
}

/// A range of consecutive slots, and the nodes that serve it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlotRoute {
    pub(crate) first: u16,
    pub(crate) last: u16,
    /// Indices into [nodes](Topology::nodes), with the primary first. Never empty.
    pub(crate) nodes: Vec<usize>,
}

/// The cluster as one client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topology {
    /// The reachable nodes, sorted by name.
    pub(crate) nodes: Vec<ReachableNode>,
    pub(crate) routes: Vec<SlotRoute>,
}

impl Topology {
    pub(crate) fn of(engine: &Engine, client: &Client) -> Self {
        Self::new(engine.node(), &advertised_members(engine), &owned_ranges(engine), client)
    }

    /// Builds the topology for `client`. `members` must include this node.
    fn new(me: &NodeId, members: &[Member], slots: &[OwnedRange], client: &Client) -> Self {
        let own = members.iter().find(|member| member.node == *me);
        let reach = |member: &Member| -> Option<(String, u16)> {
            let is_near = client.is_here() && own.is_some_and(|own| own.shares_machine_with(member));
            match &member.redis {
                Some(addr) if !addr.is_local() || is_near => Some((addr.host().to_owned(), addr.port())),
                // Use the address at which the client has reached this node.
                _ if member.node == *me => Some((client.local().ip().to_string(), client.local().port())),
                _ => None,
            }
        };
        let reached = members.iter().filter_map(|member| Some((member, reach(member)?)));
        let (names, nodes): (Vec<&NodeId>, Vec<ReachableNode>) = reached
            .map(|(member, (host, port))| {
                let peer_port = member.addr.port();
                let state = member.state;
                let is_me = member.node == *me;
                (
                    &member.node,
                    ReachableNode { id: id_of("node", &member.node), host, port, peer_port, state, is_me },
                )
            })
            .unzip();
        let mut routes: Vec<SlotRoute> = Vec::new();
        for range in slots {
            let at = |owner: &NodeId| names.iter().position(|name| *name == owner);
            let serves = |node: &usize| nodes[*node].state == MemberState::Healthy;
            let mut owners: Vec<usize> = range.owners.iter().filter_map(at).filter(serves).collect();
            if owners.is_empty() {
                owners.extend(nodes.iter().position(|node| node.is_me));
            }
            match routes.last_mut() {
                Some(route) if route.nodes == owners => route.last = range.last,
                _ => routes.push(SlotRoute { first: range.first, last: range.last, nodes: owners }),
            }
        }
        Self { nodes, routes }
    }

    /// Groups the routes by the list of nodes that serve them.
    pub(crate) fn shards(&self) -> Vec<(&[usize], Vec<&SlotRoute>)> {
        let mut shards: BTreeMap<&[usize], Vec<&SlotRoute>> = BTreeMap::new();
        self.routes.iter().for_each(|route| shards.entry(&route.nodes).or_default().push(route));
        shards.into_iter().collect()
    }

    /// Returns the routes as `CLUSTER SLOTS` lists them, where each node first appears as the primary of a
    /// single slot. Clients such as redis-py take a node's role from its first listing, and send
    /// whole-keyspace commands only to primaries.
    pub(crate) fn routes_by_primary(&self) -> Vec<SlotRoute> {
        let mut routes = self.routes.clone();
        if routes.iter().all(|route| route.nodes.len() == 1) {
            return routes;
        }
        let mut alone = Vec::new();
        for node in 0..self.nodes.len() {
            if let Some(route) = routes.iter_mut().find(|route| route.leads(node)) {
                alone.push(SlotRoute { last: route.first, nodes: vec![node], ..*route });
                route.first += 1;
            }
        }
        routes.retain(|route| route.first <= route.last);
        alone.extend(routes);
        alone
    }

    /// Returns the slots of which `node` is the primary, formatted like ` 0-5460 5462`.
    pub(crate) fn primary_slots_of(&self, node: usize) -> String {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for SlotRoute { first, last, .. } in self.routes.iter().filter(|route| route.leads(node)) {
            match ranges.last_mut() {
                Some((_, end)) if *end + 1 == *first => *end = *last,
                _ => ranges.push((*first, *last)),
            }
        }
        let mut text = String::new();
        for (first, last) in ranges {
            // Writing into a String cannot fail.
            let _ = if first == last { write!(text, " {first}") } else { write!(text, " {first}-{last}") };
        }
        text
    }
}

impl SlotRoute {
    fn leads(&self, node: usize) -> bool {
        self.nodes.first() == Some(&node)
    }
}

/// Returns the ID of a node or of its shard: 40 hexadecimal digits that are stable across restarts.
pub(crate) fn id_of(what: &str, node: &NodeId) -> String {
    hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("rumour {what} {node}").as_bytes()))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::time::Instant;

    use super::*;
    use crate::cluster::gossip::RedisAddr;
    use crate::ports::redis::server_state::Clients;

    fn at(addr: &str) -> SocketAddr {
        addr.parse().expect("an address")
    }

    /// Creates a healthy member with the peer address `peers` and the Redis address `redis`.
    fn member(name: &str, peers: &str, redis: &str) -> Member {
        Member {
            node: name.parse().expect("a name"),
            addr: at(peers),
            incarnation: 1,
            started_ms: 1,
            state: MemberState::Healthy,
            redis: Some(RedisAddr::listening(at(redis), at(peers).ip())),
            connected_ms: None,
        }
    }

    fn range(first: u16, last: u16, owners: &[&str]) -> OwnedRange {
        let owners = owners.iter().map(|name| name.parse().expect("a name")).collect();
        OwnedRange { first, last, owners }
    }

    /// Returns the topology that node `a` reports to a client connected from `from` to `to`.
    fn seen_from(members: &[Member], slots: &[OwnedRange], from: &str, to: &str) -> Topology {
        let client = Clients::default().add(at(from), at(to), Instant::now());
        Topology::new(&"a".parse().expect("a name"), members, slots, &client)
    }

    fn doors(topology: &Topology) -> Vec<String> {
        topology.nodes.iter().map(|node| format!("{}:{}", node.host, node.port)).collect()
    }

    fn routes(topology: &Topology) -> Vec<(u16, u16, Vec<usize>)> {
        topology.routes.iter().map(|route| (route.first, route.last, route.nodes.clone())).collect()
    }

    #[test]
    fn loopback_ports_are_reachable_on_one_machine() {
        let members =
            [member("a", "10.0.0.1:7400", "127.0.0.1:6379"), member("b", "127.0.0.1:7410", "127.0.0.1:6380")];
        let slots = [range(0, 99, &["a", "b"]), range(100, 16383, &["b", "a"])];
        let topology = seen_from(&members, &slots, "127.0.0.1:50000", "127.0.0.1:6379");
        assert_eq!(doors(&topology), ["127.0.0.1:6379", "127.0.0.1:6380"]);
        assert_eq!(routes(&topology), [(0, 99, vec![0, 1]), (100, 16383, vec![1, 0])]);
        assert_eq!(
            (topology.primary_slots_of(0), topology.primary_slots_of(1)),
            (" 0-99".to_owned(), " 100-16383".to_owned())
        );
        let introduced =
            topology.routes_by_primary().into_iter().map(|route| (route.first, route.last, route.nodes));
        let routes = [(0, 0, vec![0]), (100, 100, vec![1]), (1, 99, vec![0, 1]), (101, 16383, vec![1, 0])];
        assert_eq!(introduced.collect::<Vec<_>>(), routes, "each is a primary when it is first met");
    }

    #[test]
    fn local_node_replaces_remote_loopback_ports() {
        let members =
            [member("a", "10.0.0.1:7400", "127.0.0.1:6379"), member("b", "10.0.0.2:7400", "127.0.0.1:6379")];
        let slots = [range(0, 99, &["a", "b"]), range(100, 16383, &["b"])];
        let topology = seen_from(&members, &slots, "127.0.0.1:50000", "127.0.0.1:6379");
        assert_eq!(
            (doors(&topology), routes(&topology)),
            (vec!["127.0.0.1:6379".to_owned()], vec![(0, 16383, vec![0])])
        );
    }

    #[test]
    fn remote_client_is_routed_to_reachable_ports() {
        let members = [
            member("a", "10.0.0.1:7400", "127.0.0.1:6379"),
            member("b", "10.0.0.1:7410", "127.0.0.1:6380"),
            member("c", "10.0.0.3:7400", "0.0.0.0:6379"),
        ];
        let slots = [range(0, 99, &["b"]), range(100, 16383, &["b", "c"])];
        // The client connects as if through a tunnel.
        let topology = seen_from(&members, &slots, "10.0.0.9:50000", "10.0.0.1:16379");
        assert_eq!(doors(&topology), ["10.0.0.1:16379", "10.0.0.3:6379"]);
        assert_eq!(routes(&topology), [(0, 99, vec![0]), (100, 16383, vec![1])]);
    }

    #[test]
    fn suspect_member_gets_no_slot_routes() {
        let mut members =
            [member("a", "10.0.0.1:7400", "10.0.0.1:1"), member("b", "10.0.0.2:7400", "10.0.0.2:1")];
        members[1].state = MemberState::Suspect;
        let topology = seen_from(
            &members,
            &[range(0, 9, &["b", "a"]), range(10, 16383, &["b"])],
            "10.0.0.9:5",
            "10.0.0.1:1",
        );
        assert_eq!(routes(&topology), [(0, 16383, vec![0])]);
        assert_eq!(topology.nodes.len(), 2, "it is known all the same");
        assert!(topology.nodes[0].id.len() == 40 && topology.nodes[0].id != topology.nodes[1].id);
    }
}
