//! Measures the hit ratio through each node. Valkey's primary receives the same requests in the same order.

use std::net::SocketAddr;

use anyhow::Result;

use super::load::Replay;
use super::servers::{NODES, Setup};
use crate::support::report::{Goal, Pair, Row};
use crate::support::trace::{Pattern, SCAN_PERIOD};

/// Number of requests counted after the clients switch to another node. Too few for that node to learn which
/// keys are popular.
const AFTER_SWITCH: usize = SCAN_PERIOD as usize;

pub(crate) fn through_every_node(setup: &Setup, pattern: Pattern) -> Result<Vec<Row>> {
    let (warm_up, rest) = setup.trace(pattern, setup.counted + (NODES - 1) * AFTER_SWITCH)?;
    let (counted, switched) = rest.split_at(setup.counted);

    let spread = {
        let servers = setup.start_rumour(&[])?;
        let addrs = servers.addrs();
        let replay = Replay::new(&addrs, setup.pipeline);
        replay.run(&warm_up)?;
        replay.run_by_node(counted)?
    };
    // All clients use the first node, and then each other node in turn. Valkey has one address, so its
    // clients never switch.
    let in_turn = setup.on_both(|servers| {
        let addrs = servers.addrs();
        let run = |addr: &SocketAddr, trace| Replay::new(&[*addr], setup.pipeline).run(trace);
        run(&addrs[0], &warm_up)?;
        let parts = std::iter::once(counted).chain(switched.chunks(AFTER_SWITCH));
        addrs.iter().cycle().zip(parts).map(|(addr, part)| run(addr, part)).collect::<Result<Vec<_>>>()
    })?;

    let in_turn = |node: usize| in_turn.map(|tallies| tallies[node].hit_ratio());
    let row = |label: String, ratios| Row::new(label, ratios, 3, Goal::AtLeastValkey);
    let mut rows = Vec::new();
    for (node, tally) in spread.iter().enumerate() {
        let ratios = Pair { rumour: tally.hit_ratio(), valkey: in_turn(0).valkey };
        rows.push(row(format!("hit ratio at node {}, clients on all nodes", node + 1), ratios));
    }
    for node in 0..NODES {
        let mode = if node == 0 { "all clients on it" } else { "right after all switched to it" };
        rows.push(row(format!("hit ratio at node {}, {mode}", node + 1), in_turn(node)));
    }
    Ok(rows)
}
