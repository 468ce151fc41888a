//! Flushes a database at a primary whose links have just been cut, while its lease lasts and its logs are empty.

use super::*;

pub(super) async fn check(stage: &Stage) -> Result<(), Failed> {
    let (cluster, nodes) = (&stage.cluster, stage.cluster.running());
    // Nodes choose a primary only once a command is routed.
    call_once(cluster, PRIMARY, "all", &["INCR", &format!("{SEQUENTIAL_MARK}probe")]).await?;
    await_one_primary(cluster).await;
    // Database 0 is flushed by a watermark, and the others by an invalidation.
    for database in ["0", "1"] {
        for side in [nodes.len() / 2 + 1, 1] {
            flush_after_cut(stage, database, nodes.split_at(side)).await?;
            cluster.join_sides();
            all_settled(cluster, &nodes).await;
            await_one_primary(cluster).await;
            cluster.converge(CONVERGENCE_BOUND).await;
        }
    }
    Ok(())
}

/// The primary is among the `near` nodes.
async fn flush_after_cut(
    stage: &Stage,
    database: &str,
    (near, far): (&[usize], &[usize]),
) -> Result<(), Failed> {
    let (cluster, key) = (&stage.cluster, format!("{SEQUENTIAL_MARK}flushed-by-{}", near.len()));
    let mut client = connect(cluster, PRIMARY, "all", database).await?;
    client.call(&["SET", &key, "value"]).await?;
    pass(cluster, SECOND).await;
    cluster.cut(Cut::BothWays, near, far);
    let reply = client.call(&["FLUSHDB"]).await;
    let is_allowed = !stage.needs_majority || near.len() > far.len();
    let rule =
        if is_allowed { "a side that may continue answers a flush" } else { "a minority answers no flush" };
    ensure!(cluster, reply.is_ok() == is_allowed, rule, "database {database} at {near:?}: {reply:?}");
    if is_allowed {
        for node in near {
            let shown =
                connect(cluster, *node, "local", database).await?.call(&["GET", &key]).await?.value()?;
            let rule = "an answered flush has reached the connected members";
            ensure!(cluster, shown.is_none(), rule, "database {database} at node {node} shows {shown:?}");
        }
    }
    Ok(())
}

async fn connect(cluster: &Cluster, node: usize, route: &str, database: &str) -> Result<Client, Failed> {
    let mut client = Client::connect(cluster, node, route).await?;
    client.call(&["SELECT", database]).await?;
    Ok(client)
}
