//! A key is reused while one node still holds something of its previous life: a foreign copy that waits for an
//! owner, or an expired entry that the other owners have removed.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "previous-life",
    summary: "a key is reused while a node still holds a foreign copy or an expired entry: only the new elements show",
    evidence: &[COLLECTED_TOMBSTONE],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

const PAUSE: Duration = Duration::from_secs(1);

async fn script(world: World, nodes: usize) -> Figures {
    let is_stopped = world.rng("events").random::<bool>();
    world.parameter("is_stopped", is_stopped);
    let tuning = Tuning { rebalance_after: Duration::from_secs(3_600), ..Tuning::default() };
    let cluster = draw_cluster_tuned(&world.with_replicas(THREE_OWNERS), nodes, &tuning);
    for node in 0..nodes {
        start(&cluster, node).await;
        // The nodes' rounds of removal must not coincide.
        sleep(Duration::from_millis(130)).await;
    }
    all_settled(&cluster, &cluster.running()).await;
    pass(&cluster, DETECTION).await;
    let key = format!("{SEQUENTIAL_MARK}set");
    let owners = cluster.owners_of(&key);
    let others = cluster.all_but(&owners);
    overtake_first_write(&cluster, &key, &owners).await;
    outlast_tombstone(&cluster, &key, (&owners, others[0]), is_stopped).await;
    end(&cluster).await
}

/// The second write of a new life reaches the last holder of the expired entry before the first write does.
async fn overtake_first_write(cluster: &Cluster, key: &str, owners: &[usize]) {
    expect(cluster, owners[0], Consistency::All, &format!("SADD {key} old"), 1).await;
    expect(cluster, owners[0], Consistency::All, &format!("PEXPIRE {key} 500"), 1).await;
    let holds = |node: &usize| cluster.engine(*node).is_some_and(|engine| engine.status().tombstones > 0);
    pass(cluster, 2 * PAUSE).await;
    for _ in 0..REMOVAL_BOUND.as_millis() / 5 {
        if owners.iter().copied().filter(holds).count() <= 1 {
            break;
        }
        sleep(Duration::from_millis(5)).await;
    }
    let mut owners = owners.to_vec();
    owners.sort_by_key(holds);
    let (first, second, last) = (owners[0], owners[1], owners[2]);
    cluster.slow_down(first, last, Some(LinkFaults::latency(300)));
    expect(cluster, first, Consistency::Quorum, &format!("SADD {key} first"), 1).await;
    expect(cluster, second, Consistency::One, &format!("SADD {key} second"), 1).await;
    pass(cluster, PAUSE).await;
    cluster.slow_down(first, last, None);
    expect(cluster, last, Consistency::All, &format!("SCARD {key}"), 2).await;
}

/// A node that does not own the key keeps its copy for an owner that it cannot reach, while the key is deleted.
async fn outlast_tombstone(
    cluster: &Cluster,
    key: &str,
    (owners, writer): (&[usize], usize),
    is_stopped: bool,
) {
    let delay = if is_stopped {
        let stopped = cluster.stop(owners[2]).await;
        ensure!(cluster, stopped.is_ok(), "a healthy node stops cleanly", "{stopped:?}");
        // The writer drops its queue for a stopped owner, and makes a new one when it next applies its configuration.
        pass(cluster, DETECTION / 2).await;
        PAUSE
    } else {
        cluster.cut(Cut::BothWays, &[writer], &owners[2..]);
        ACCEPT_LOSS_AFTER + DETECTION
    };
    // Only a blind write leaves a copy. An update would be forwarded to an owner.
    let reply = call(cluster, writer, Consistency::One, &format!("SET {key} third")).await;
    ensure!(cluster, reply.is_ok(), "one owner is enough for a write", "{reply:?}");
    pass(cluster, PAUSE).await;
    expect(cluster, owners[0], Consistency::Quorum, &format!("DEL {key}"), 1).await;
    check_removal(cluster, &owners[..2], delay).await;
    let copies = cluster.foreign_copies(writer);
    let rule = "a foreign copy does not outlive its key's tombstone";
    ensure!(cluster, copies == Some(0), rule, "{} has {copies:?} foreign copies", node_name(writer));
    expect(cluster, writer, Consistency::Quorum, &format!("SADD {key} new"), 1).await;
    expect(cluster, writer, Consistency::Quorum, &format!("SCARD {key}"), 1).await;
}

async fn expect(cluster: &Cluster, node: usize, level: Consistency, command: &str, number: i64) {
    let reply = call(cluster, node, level, command).await;
    require(cluster, reply == Ok(Reply::Integer(number)), "a reused key answers as one server would", || {
        format!("{command} at {}: {reply:?}", node_name(node))
    });
}
