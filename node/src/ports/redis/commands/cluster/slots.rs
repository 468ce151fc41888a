//! `CLUSTER SLOTS`, `SHARDS` and `MYSHARDID`: the mapping from slots to nodes.

use crate::ports::redis::commands::cluster::topology::{ReachableNode, SlotRoute, Topology, id_of};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn slots(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let topology = Topology::of(&session.engine, &session.client);
    let routes = topology.routes_by_primary();
    reply.array(routes.len());
    for SlotRoute { first, last, nodes } in &routes {
        reply.array(2 + nodes.len());
        reply.integer((*first).into());
        reply.integer((*last).into());
        for node in nodes {
            let ReachableNode { id, host, port, .. } = &topology.nodes[*node];
            reply.array(4);
            reply.bulk(host);
            reply.integer((*port).into());
            reply.bulk(id);
            // The map of the node's additional endpoints is empty.
            reply.map(0);
        }
    }
    Ok(())
}

pub(crate) fn shards(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let topology = Topology::of(&session.engine, &session.client);
    let shards = topology.shards();
    reply.array(shards.len());
    for (nodes, routes) in shards {
        reply.map(2);
        reply.field("slots").array(2 * routes.len());
        for SlotRoute { first, last, .. } in routes {
            reply.integer((*first).into());
            reply.integer((*last).into());
        }
        reply.field("nodes").array(nodes.len());
        for (at, node) in nodes.iter().enumerate() {
            let ReachableNode { id, host, port, .. } = &topology.nodes[*node];
            reply.map(7);
            reply.field("id").bulk(id);
            reply.field("port").integer((*port).into());
            reply.field("ip").bulk(host);
            reply.field("endpoint").bulk(host);
            reply.field("role").bulk(if at == 0 { "master" } else { "replica" });
            // Nodes have no replication log, and so no offset in it.
            reply.field("replication-offset").integer(0);
            reply.field("health").bulk("online");
        }
    }
    Ok(())
}

/// Replies with this node's shard ID. The slots of which a node is the primary form one shard.
pub(crate) fn my_shard_id(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(id_of("shard", session.engine.node()));
    Ok(())
}
