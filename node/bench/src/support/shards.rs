//! A cluster of Valkey or Redis, whose primaries share the slots.

use std::time::Duration;

use anyhow::{Context, Result};
use rumour::placement::SLOTS;

use super::cluster::SETTLE_LIMIT;
use super::{Client, Server, interrupt};

/// The servers of each shard, its primary first.
pub(crate) struct Shards(pub(super) Vec<Vec<Server>>);

impl Shards {
    /// Forms a cluster of empty servers that run in cluster mode.
    pub(super) fn form(shards: Vec<Vec<Server>>) -> Result<Self> {
        let servers = || shards.iter().flatten();
        for (at, shard) in shards.iter().enumerate() {
            let [first, end] = [at, at + 1].map(|at| at * SLOTS / shards.len());
            Client::try_connect(shard[0].addr)?.ask(&format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1))?;
        }
        // Introducing every pair is quicker than waiting for gossip.
        for (at, server) in servers().enumerate() {
            let mut client = Client::try_connect(server.addr)?;
            client.ask(&format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1))?;
            let bus = client.ask("CONFIG GET cluster-port")?.items().pop().context("no cluster port")?;
            let meet =
                format!("CLUSTER MEET 127.0.0.1 {} {}", server.addr.port(), String::from_utf8(bus.bytes())?);
            for other in servers().take(at) {
                Client::try_connect(other.addr)?.ask(&meet)?;
            }
        }
        for shard in &shards {
            let id = Client::try_connect(shard[0].addr)?.text("CLUSTER MYID")?.context("no node ID")?;
            for replica in &shard[1..] {
                // The command fails until the replica has met its primary.
                wait_for(replica, |client| Ok(client.ask(&format!("CLUSTER REPLICATE {id}")).is_ok()))?;
            }
        }
        for server in servers() {
            wait_for(server, |client| {
                let nodes = client.text("CLUSTER NODES")?.unwrap_or_default();
                let state = client.text("CLUSTER INFO")?.unwrap_or_default();
                Ok(state.contains("cluster_state:ok")
                    && nodes.matches("slave").count() == servers().count() - shards.len())
            })?;
        }
        Ok(Self(shards))
    }

    /// Waits until every replica has executed all writes of its primary.
    pub(super) fn drain(&self) -> Result<()> {
        const OFFSET: &str = "master_repl_offset";
        for shard in &self.0 {
            let written = Client::try_connect(shard[0].addr)?.info("replication", OFFSET)?;
            for replica in &shard[1..] {
                wait_for(replica, |client| Ok(client.info("replication", OFFSET)? >= written))?;
            }
        }
        Ok(())
    }
}

fn wait_for(server: &Server, holds: impl Fn(&mut Client) -> Result<bool>) -> Result<()> {
    let mut client = Client::try_connect(server.addr)?;
    interrupt::poll(SETTLE_LIMIT, Duration::from_millis(10), || holds(&mut client)).map(drop)
}
