//! Lets keys expire in every way, and checks what a subscriber of `expired` events at each node receives.

use super::messages::{Received, receive_during};
use super::turns::restart;
use super::*;

const CHANNEL: &str = "__keyevent@0__:expired";
/// The time after an expiry in which any node has reported it.
const REPORT_BOUND: Duration = Duration::from_secs(5);
const KEYS: u64 = 30;

pub(super) async fn check(cluster: &Cluster) -> Result<(), Failed> {
    call_once(cluster, 1, "local", &["CONFIG", "SET", "notify-keyspace-events", "Ex"]).await?;
    await_one_primary(cluster).await;
    check_healthy(cluster).await?;
    if cluster.owners() > 2 {
        check_late_renewal(cluster).await?;
        check_crashed_writer(cluster).await?;
        check_crashed_primary(cluster).await?;
        if cluster.owners() == cluster.len() {
            check_relay(cluster).await?;
        }
    }
    Ok(())
}

/// Writes short-lived keys without routing. Some are read or replaced before the search for expired keys finds them.
async fn check_healthy(cluster: &Cluster) -> Result<(), Failed> {
    let (expired, renewed) = (RefCell::new(Vec::new()), RefCell::new(Vec::new()));
    let write = async {
        for index in 0..KEYS as usize {
            let (node, key) = (index / 3 % cluster.len(), format!("{SEQUENTIAL_MARK}brief-{index:02}"));
            let mut client = Client::connect(cluster, node, "local").await?;
            client.call(&["SET", &key, "old", "PX", "1"]).await?;
            sleep(Duration::from_millis(2)).await;
            let is_owner = cluster.owns(node, &key);
            let has_expired = match index % 3 {
                0 if is_owner => client.call(&["SET", &key, "new", "GET"]).await? == Reply::Bulk(None),
                1 => client.call(&["GET", &key]).await.map(|_| true)?,
                _ => true,
            };
            let keys = if has_expired { &expired } else { &renewed };
            keys.borrow_mut().push(key);
        }
        sleep(REPORT_BOUND).await;
        Ok(())
    };
    for mut received in receive_during(cluster, &cluster.running(), CHANNEL, write).await? {
        // Such a key may have expired by another node's clock.
        received.messages.retain(|key| !renewed.borrow().contains(key));
        received.messages.sort();
        let is_exact = received.messages == *expired.borrow() && !received.is_disconnected;
        ensure!(cluster, is_exact, "a healthy cluster reports each expiry once", "{received:?}");
    }
    Ok(())
}

/// Renews a key in time, over links that deliver the renewal too late.
async fn check_late_renewal(cluster: &Cluster) -> Result<(), Failed> {
    let key = key_named("renewed");
    let renew = async {
        let mut client = Client::connect(cluster, primary_of(cluster, &key)?, "all").await?;
        let began = Instant::now();
        client.call(&["SET", &key, "old", "PX", "3000"]).await?;
        sleep_until(began + Duration::from_millis(2_500)).await;
        let renewal = async { client.call(&["SET", &key, "new"]).await };
        with_links(cluster, &links_from_primary(cluster, &key)?, LAGGING, renewal).await?;
        sleep(REPORT_BOUND).await;
        Ok(())
    };
    for received in receive_during(cluster, &cluster.running(), CHANNEL, renew).await? {
        ensure!(cluster, received.messages.is_empty(), "a renewed key is not reported", "{received:?}");
    }
    await_one_primary(cluster).await;
    Ok(())
}

/// Crashes the only node that has seen some keys alive.
async fn check_crashed_writer(cluster: &Cluster) -> Result<(), Failed> {
    let keys = Vec::from_iter((0..4).map(|index| key_named(format_args!("unseen-{index}"))));
    let writer = (primary_of(cluster, &keys[0])? + 1) % cluster.len();
    let write = async {
        for key in &keys {
            call_once(cluster, writer, "local", &["SET", key, "v", "PX", "1"]).await?;
        }
        sleep(SECOND / 2).await;
        Ok(())
    };
    check_crash(cluster, writer, &keys, write).await
}

/// Crashes a primary while keys expire steadily.
async fn check_crashed_primary(cluster: &Cluster) -> Result<(), Failed> {
    let keys = Vec::from_iter((0..KEYS).map(|index| match index % 2 {
        0 => key_named(format_args!("steady-{index}")),
        _ => format!("{SEQUENTIAL_MARK}steady-{index}"),
    }));
    let write = async {
        for (index, key) in (1..=KEYS).zip(&keys) {
            call_once(cluster, 1, "all", &["SET", key, "v", "PX", &(150 * index).to_string()]).await?;
        }
        Ok(())
    };
    check_crash(cluster, primary_of(cluster, &keys[0])?, &keys, write).await
}

/// Breaks the link between the primary of all keys and one node. If the primary crashes soon after, that node merely
/// notices the crash first, and learns from the others whether it has missed a report.
async fn check_relay(cluster: &Cluster) -> Result<(), Failed> {
    let (primary, node, key) = (0, cluster.len() - 1, key_named("missed"));
    for (crashes, expires) in [(true, false), (true, true), (false, false)] {
        let work = async {
            cluster.cut(Cut::BothWays, &[primary], &[node]);
            if expires {
                call_once(cluster, primary, "local", &["SET", &key, "v", "PX", "200"]).await?;
            }
            sleep(Duration::from_millis(1_500)).await;
            if crashes {
                cluster.crash(primary);
            }
            sleep(3 * REPORT_BOUND).await;
            Ok(())
        };
        for received in receive_during(cluster, &[node], CHANNEL, work).await? {
            let rule = "only a missed expiry or a lasting relay disconnects a subscriber";
            let is_informed = received.is_disconnected || received.messages.contains(&key);
            ensure!(cluster, is_informed == (expires || !crashes), rule, "{received:?}");
        }
        cluster.heal();
        if crashes {
            restart(cluster, primary).await;
        }
    }
    await_one_primary(cluster).await;
    Ok(())
}

/// Crashes `victim` after `write`, and checks that the subscribers of the other nodes learn of all `keys`.
async fn check_crash(
    cluster: &Cluster,
    victim: usize,
    keys: &[String],
    write: impl Future<Output = Result<(), Failed>>,
) -> Result<(), Failed> {
    let survivors = cluster.all_but(&[victim]);
    let work = async {
        write.await?;
        cluster.crash(victim);
        // The others must also have noticed the crash, and compared the messages that they have received.
        sleep(4 * REPORT_BOUND).await;
        Ok(())
    };
    let subscribers = receive_during(cluster, &survivors, CHANNEL, work).await?;
    for Received { node, messages, is_disconnected, .. } in &subscribers {
        let count = |key: &String| messages.iter().filter(|message| *message == key).count();
        let is_complete = *is_disconnected || keys.iter().all(|key| count(key) == 1);
        let rule = "a subscriber gets each expiry once, or is disconnected";
        ensure!(cluster, is_complete, rule, "at {}: {messages:?}", node_name(*node));
    }
    let has_one = subscribers.iter().any(|received| !received.is_disconnected);
    require(cluster, has_one, "one crash does not disconnect all subscribers", || node_name(victim));
    restart(cluster, victim).await;
    Ok(())
}
