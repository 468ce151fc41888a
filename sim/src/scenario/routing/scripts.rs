//! Checks that scripts are atomic, run at most once, and are found through every node.

use super::counters::{Counters, Via};
use super::*;

/// Moves a random amount between two accounts, and returns it.
const TRANSFER: &str = "local amount = math.random(1, 1000) \
    redis.call('DECRBY', KEYS[1], amount) redis.call('INCRBY', KEYS[2], amount) return amount";

pub(super) async fn check(cluster: &Cluster) -> Result<(), Failed> {
    check_found(cluster, "first").await?;
    for fault in Disruption::draw(cluster) {
        let (counters, moved) = (Counters::new(cluster, fault, Via::Script), Cell::new(0));
        let [from, to] = ["from", "to"].map(|name| key_named(format_args!("{name}-{fault:?}")));
        let step = async |client: &mut Client| {
            counters.step(client).await?;
            let amount = client.call(&["EVAL", TRANSFER, "2", &from, &to]).await?.number()?;
            moved.set(moved.get() + amount);
            let balances = client.call(&["MGET", &from, &to]).await?.numbers()?;
            // Sync merges the two keys of a deposed primary separately.
            let is_balanced = balances.iter().sum::<i64>() == 0 || fault.deposes();
            ensure!(cluster, is_balanced, "a script is atomic", "{fault:?}: {balances:?}");
            Ok(())
        };
        repeat_during(cluster, fault, "all", step).await?;
        counters.check().await?;
        // The trace's hash then shows whether a seed determines the results of scripts.
        cluster.world().trace().note(format_args!("scripts moved {}", moved.get()));
    }
    check_found(cluster, "last").await
}

/// Loads a script at each node, and runs it by its digest through every node.
async fn check_found(cluster: &Cluster, name: &str) -> Result<(), Failed> {
    for (loader, caller) in (0..cluster.len()).flat_map(|it| (0..cluster.len()).map(move |other| (it, other)))
    {
        let source = format!("return {loader} -- {name} for {caller}");
        let digest = call_once(cluster, loader, "local", &["SCRIPT", "LOAD", &source]).await?.text()?;
        let key = format!("{SEQUENTIAL_MARK}{caller}");
        let reply = call_once(cluster, caller, "local", &["EVALSHA", &digest, "1", &key]).await;
        let rule = "every node finds a loaded script";
        require(cluster, reply == Ok(Reply::Integer(loader as i64)), rule, || {
            format!("from {} at {}: {reply:?}", node_name(loader), node_name(caller))
        });
    }
    Ok(())
}
