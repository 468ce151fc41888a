//! `CLUSTER NODES`, `INFO`, `MYID` and `LINKS`: the nodes and their state, in the formats of Redis Cluster 7.

use std::fmt::Write as _;

use crate::cluster::gossip::MemberState;
use crate::ports::redis::commands::cluster::topology::{ReachableNode, Topology, id_of};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::server_state::cluster_view::{advertised_members, owned_ranges};
use crate::ports::redis::session::Session;

/// Returns the number of the cluster's latest configuration, or 0 if there is none yet.
fn epoch(session: &Session) -> u64 {
    session.engine.configuration().map_or(0, |known| known.epoch().number)
}

pub(crate) fn nodes(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let topology = Topology::of(&session.engine, &session.client);
    let epoch = epoch(session);
    let mut text = String::new();
    for (at, node) in topology.nodes.iter().enumerate() {
        let ReachableNode { id, host, port, peer_port, state, is_me } = node;
        let myself = if *is_me { "myself," } else { "" };
        let (flags, link) = match state {
            MemberState::Suspect => ("master,fail?", "disconnected"),
            MemberState::Down => ("master,fail", "disconnected"),
            MemberState::Joining => ("master,handshake", "connected"),
            MemberState::Healthy | MemberState::Leaving => ("master", "connected"),
        };
        let slots = topology.primary_slots_of(at);
        // Writing into a String cannot fail.
        let _ = writeln!(text, "{id} {host}:{port}@{peer_port} {myself}{flags} - 0 0 {epoch} {link}{slots}");
    }
    reply.verbatim(&text);
    Ok(())
}

pub(crate) fn info(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let engine = &session.engine;
    let epoch = epoch(session);
    let members = advertised_members(engine);
    let mut well = 0;
    let mut suspect = 0;
    let mut lost = 0;
    for range in owned_ranges(engine).iter().filter(|range| !range.owners.is_empty()) {
        let slots = usize::from(range.last - range.first) + 1;
        let is_any = |state: MemberState| {
            members.iter().any(|member| member.state == state && range.owners.contains(&member.node))
        };
        if is_any(MemberState::Healthy) {
            well += slots;
        } else if is_any(MemberState::Suspect) {
            suspect += slots;
        } else {
            lost += slots;
        }
    }
    let configuration = engine.configuration();
    let size = configuration.as_ref().map_or(0, |known| known.members().len());
    let state = if engine.is_serving() { "ok" } else { "fail" };
    let fields = [
        ("slots_assigned", well + suspect + lost),
        ("slots_ok", well),
        ("slots_pfail", suspect),
        ("slots_fail", lost),
        ("known_nodes", members.len()),
        ("size", size),
    ];
    let mut text = format!("cluster_state:{state}\r\n");
    for (name, value) in fields {
        // Writing into a String cannot fail.
        let _ = write!(text, "cluster_{name}:{value}\r\n");
    }
    let _ = write!(text, "cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n");
    reply.verbatim(&text);
    Ok(())
}

pub(crate) fn my_id(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(id_of("node", session.engine.node()));
    Ok(())
}

/// `CLUSTER LINKS` lists each connection once per direction.
const DIRECTIONS: [&str; 2] = ["to", "from"];

pub(crate) fn links(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let members = advertised_members(&session.engine);
    let connected = members.iter().filter_map(|member| Some((&member.node, member.connected_ms?)));
    let connected: Vec<_> = connected.collect();
    reply.array(DIRECTIONS.len() * connected.len());
    for (node, since_ms) in connected {
        for direction in DIRECTIONS {
            reply.map(4);
            reply.field("direction").bulk(direction);
            reply.field("node").bulk(id_of("node", node));
            reply.field("events").bulk("rw");
            reply.field("create-time").unsigned(since_ms);
        }
    }
    Ok(())
}
