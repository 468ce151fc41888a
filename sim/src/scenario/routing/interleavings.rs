//! Mixes routed and local commands in a healthy cluster, on links whose writes a reply could overtake.

use super::*;

const TRANSACTIONS_PER_NODE: usize = 3;
/// Maximum attempts of one transaction. Each abort requires a commit of another client.
const ATTEMPTS_LIMIT: usize = 200;

/// Returns the links from the primary of `key` to each other node.
pub(super) fn links_from_primary(cluster: &Cluster, key: &str) -> Result<Vec<(usize, usize)>, Failed> {
    let primary = primary_of(cluster, key)?;
    Ok((0..cluster.len()).filter(|node| *node != primary).map(|node| (primary, node)).collect())
}

/// Sends `SET NX` through all nodes at once. After each reply, every node must show the key.
pub(super) async fn check_races(cluster: &Cluster, name: &str) -> Result<(), Failed> {
    for (round, link) in links_from_primary(cluster, &key_named(""))?.into_iter().enumerate() {
        // The second key is in any slot.
        for key in [key_named(format_args!("{name}-{round}")), format!("{SEQUENTIAL_MARK}{name}-{round}")] {
            let races = join_all((0..cluster.len()).map(|node| race(cluster, node, &key)));
            let won =
                with_links(cluster, &[link], SLOW, races).await.into_iter().collect::<Result<Vec<_>, _>>()?;
            let winners = won.iter().filter(|won| **won).count();
            ensure!(cluster, winners == 1, "a racing SET NX has one winner", "{key}: {won:?}");
        }
    }
    Ok(())
}

async fn race(cluster: &Cluster, node: usize, key: &str) -> Result<bool, Failed> {
    let reply = call_once(cluster, node, "decisions", &["SET", key, &node_name(node), "NX"]).await?;
    let (shown, has_won) =
        (read_everywhere(cluster, "local", &["EXISTS", key]).await?, reply == Reply::Status);
    let rule =
        if has_won { "every node shows a routed write" } else { "every node shows why a write failed" };
    require(cluster, shown.iter().all(|count| *count == 1), rule, || {
        format!("{key} after the reply at {}: {shown:?}", node_name(node))
    });
    Ok(has_won)
}

/// Takes a lock through its primary, and immediately deletes it at another node without routing.
pub(super) async fn check_release(cluster: &Cluster) -> Result<(), Failed> {
    for (primary, other) in links_from_primary(cluster, &key_named(""))? {
        let key = key_named(format_args!("lock-{other}"));
        let lock_and_release = async {
            let reply = call_once(cluster, primary, "decisions", &["SET", &key, "held", "NX"]).await?;
            require(cluster, reply == Reply::Status, "a free lock is granted", || key.clone());
            call_once(cluster, other, "local", &["DEL", &key]).await
        };
        with_links(cluster, &[(primary, other)], SLOW, lock_and_release).await?;
        sleep(SECOND / 2).await;
        let shown = read_everywhere(cluster, "local", &["EXISTS", &key]).await?;
        ensure!(cluster, shown.iter().all(|count| *count == 0), "a deleted lock is gone", "{key}: {shown:?}");
    }
    Ok(())
}

/// Stores a job without routing and enqueues its name. The worker that takes the name must find the job.
pub(super) async fn check_jobs(cluster: &Cluster) -> Result<(), Failed> {
    let (queue, links) = (key_named("jobs"), links_from_primary(cluster, &key_named(""))?);
    for (index, (_, producer)) in links.iter().enumerate() {
        let (worker, job) = (links[(index + 1) % links.len()].1, format!("{SEQUENTIAL_MARK}job-{index}"));
        let produce_and_take = async {
            let mut client = Client::connect(cluster, *producer, "decisions").await?;
            client.call(&["SET", &job, "payload"]).await?;
            client.call(&["ZINCRBY", &queue, "1", &job]).await?;
            let mut client = Client::connect(cluster, worker, "decisions").await?;
            let taken = client.call(&["ZPOPMIN", &queue]).await?.items()?;
            Ok::<_, Failed>(!taken.is_empty() && client.call(&["EXISTS", &job]).await?.number()? == 1)
        };
        let is_found = with_links(cluster, &[(*producer, worker)], SLOW, produce_and_take).await?;
        let rule = "a worker finds the job that it took";
        ensure!(cluster, is_found, rule, "{job} from {} at {}", node_name(*producer), node_name(worker));
    }
    Ok(())
}

/// Forwards a write while one member lags behind the primary. `WAIT` may count that member only once it has the write.
pub(super) async fn check_wait(cluster: &Cluster) -> Result<(), Failed> {
    let key = key_named("awaited");
    let [(_, receiver), link @ (_, lagging)] = links_from_primary(cluster, &key)?[..] else { return Ok(()) };
    // After a restart, a member does not count until it has synced, which the slow link would delay.
    let mut client = Client::connect(cluster, receiver, "all").await?;
    client.call(&["SET", &key_named("counted"), "1"]).await?;
    for _ in 0..6 {
        client.call(&["WAIT", "2", "5000"]).await?;
    }
    let write_and_wait = async {
        client.call(&["SET", &key, "1"]).await?;
        let holders = client.call(&["WAIT", "2", "5000"]).await?.number()?;
        Ok::<_, Failed>((holders, call_once(cluster, lagging, "local", &["EXISTS", &key]).await?.number()?))
    };
    let (holders, shown) = with_links(cluster, &[link], LAGGING, write_and_wait).await?;
    require(cluster, (holders, shown) == (2, 1), "WAIT waits for the holders of a forwarded write", || {
        format!("WAIT returned {holders}, and EXISTS at {} returned {shown}", node_name(lagging))
    });
    // The member counts as lagging until its outbox has drained.
    sleep(2 * SECOND).await;
    Ok(())
}

/// Increments a key with optimistic transactions through all nodes at once.
pub(super) async fn check_transactions(cluster: &Cluster) -> Result<(), Failed> {
    let key = key_named("watched");
    let links = links_from_primary(cluster, &key)?;
    let clients = || join_all((0..cluster.len()).map(|node| transact(cluster, node, &key)));
    let outcomes = [clients().await, with_links(cluster, &links, SHUFFLING, clients()).await];
    outcomes.into_iter().flatten().collect::<Result<(), Failed>>()?;
    let commits = (2 * cluster.len() * TRANSACTIONS_PER_NODE) as i64;
    let shown = read_everywhere(cluster, "local", &["GET", &key]).await?;
    let rule = "WATCH loses no update";
    ensure!(cluster, shown.iter().all(|value| *value == commits), rule, "{shown:?} after {commits} commits");
    Ok(())
}

async fn transact(cluster: &Cluster, node: usize, key: &str) -> Result<(), Failed> {
    let (mut client, mut commits) = (Client::connect(cluster, node, "decisions").await?, 0);
    for _ in 0..ATTEMPTS_LIMIT {
        client.call(&["WATCH", key]).await?;
        let next = (client.call(&["GET", key]).await?.number()? + 1).to_string();
        client.call(&["MULTI"]).await?;
        client.call(&["SET", key, &next]).await?;
        // The client parses the null reply of an aborted transaction as an empty array.
        commits += usize::from(!client.call(&["EXEC"]).await?.items()?.is_empty());
        if commits == TRANSACTIONS_PER_NODE {
            return Ok(());
        }
    }
    Err(Failed::Other(format!("{} committed only {commits} transactions", node_name(node))))
}
