//! Blocks clients at every node, and checks who is served, and when.

use super::*;

/// The time in which a blocked client gets its place.
const HEAD_START: Duration = Duration::from_millis(400);
/// How much later than its timeout a client may be answered. An attempt that is under way must finish, because it may
/// have popped an element. That takes two round trips, whose packets may be held back, and a pause of 20 ms.
const TIMEOUT_SLACK: Duration = Duration::from_millis(200);
/// How long the waiter of a crashed node may delay the next one.
const ABSENCE_BOUND: Duration = Duration::from_millis(2_500);
/// The time in which every node learns of a crash.
const DETECTION: Duration = Duration::from_secs(20);
const ROUNDS: usize = 4;

/// A blocking command, the route of a second client, and the commands that it sends at once. `K` and `L` are keys.
const RACES: [(&str, &str, &str); 7] = [
    ("BLPOP K 3", "local", "RPUSH K job|LPOP K"),
    ("BRPOP L K 3", "all", "MULTI|RPUSH K job|EXEC|DEL K"),
    ("BLMOVE K L LEFT LEFT 3", "all", "RPUSH K job|RPOP K"),
    ("BLMPOP 3 1 K LEFT", "all", "RPUSH L job|RENAME L K|LTRIM K 1 0"),
    ("BZPOPMIN K 3", "all", "ZADD K 1 job|ZREM K job"),
    ("XREAD BLOCK 3000 STREAMS K $", "all", "XADD K * field job|DEL K"),
    ("XREAD BLOCK 3000 STREAMS K $", "local", "XADD K * field job|DEL K"),
];

pub(super) async fn check(cluster: &Cluster) -> Result<(), Failed> {
    call_once(cluster, 0, "all", &["LPOP", &key_named("")]).await?;
    await_one_primary(cluster).await;
    for (index, race) in RACES.into_iter().enumerate() {
        for node in 0..cluster.len() {
            check_race(cluster, race, (node, (node + index) % cluster.len()), sleep(HEAD_START)).await?;
        }
    }
    check_shares(cluster).await?;
    check_held_command(cluster).await?;
    check_idle_reader(cluster).await?;
    if cluster.owners() > 2 {
        check_absent_waiter(cluster).await?;
        check_failover(cluster).await?;
    }
    Ok(())
}

fn has_job(reply: &Reply) -> bool {
    match reply {
        Reply::Array(items) => items.iter().any(has_job),
        Reply::Bulk(Some(text)) => text == "job",
        _ => false,
    }
}

/// Blocks a client, and sends the other commands once `meanwhile` has ended.
async fn check_race(
    cluster: &Cluster,
    (blocking, route, following): (&str, &str, &str),
    (waiting, pushing): (usize, usize),
    meanwhile: impl Future<Output = ()>,
) -> Result<(), Failed> {
    let keys = ["K", "L"].map(key_named);
    call_once(cluster, pushing, "all", &["DEL", &keys[0], &keys[1]]).await?;
    let commands = Vec::from_iter([blocking].into_iter().chain(following.split('|')).map(|command| {
        Vec::from_iter(command.split(' ').map(|word| match word {
            "K" => keys[0].as_str(),
            "L" => keys[1].as_str(),
            word => word,
        }))
    }));
    let mut waiter = Client::connect(cluster, waiting, "local").await?;
    let push = async {
        meanwhile.await;
        Client::connect(cluster, pushing, route).await?.pipeline(&commands[1..]).await
    };
    let (served, later) = join(waiter.send(&commands[..1]), push).await;
    let (served, later) = (served.into_iter().collect::<Result<Vec<_>, _>>()?, later?);
    let is_first = served.iter().any(has_job) && !later.iter().any(has_job);
    require(cluster, is_first, "a blocked client is served before later commands", || {
        let [waiting, pushing] = [waiting, pushing].map(node_name);
        format!("{blocking} at {waiting} got {served:?}, and {following} at {pushing} got {later:?}")
    });
    Ok(())
}

/// Runs one worker at each node, and pushes each job when all are idle.
async fn check_shares(cluster: &Cluster) -> Result<(), Failed> {
    let key = key_named("shared");
    let work = try_join_all((0..cluster.len()).map(async |node| {
        let (mut worker, mut jobs) = (Client::connect(cluster, node, "local").await?, 0);
        while has_job(&worker.call(&["BRPOP", &key, "5"]).await?) {
            jobs += 1;
        }
        Ok::<usize, Failed>(jobs)
    }));
    let produce = async {
        for _ in 0..ROUNDS * cluster.len() {
            sleep(HEAD_START).await;
            call_once(cluster, 0, "local", &["LPUSH", &key, "job"]).await?;
        }
        Ok::<_, Failed>(())
    };
    let (shares, produced) = join(work, produce).await;
    let shares = produced.and(shares)?;
    let rule = "workers take turns across nodes";
    ensure!(cluster, shares.iter().all(|jobs| *jobs == ROUNDS), rule, "{shares:?}");
    Ok(())
}

/// Reads a queue while steady pushes keep giving turns to the idle workers of another node.
async fn check_held_command(cluster: &Cluster) -> Result<(), Failed> {
    let (key, until) = (&key_named("busy"), Instant::now() + 3 * HEAD_START);
    let primary = primary_of(cluster, key)?;
    let repeat = async |node, command: [&str; 3]| {
        let mut client = Client::connect(cluster, node, "all").await?;
        while Instant::now() < until {
            client.call(&command).await?;
            sleep(Duration::from_millis(1)).await;
        }
        Ok::<_, Failed>(())
    };
    let workers = (0..24).map(|_| repeat((primary + 1) % cluster.len(), ["BRPOP", key.as_str(), "1"]));
    let producers = (0..4).map(|_| repeat(primary, ["LPUSH", key.as_str(), "job"]));
    let read = async {
        sleep(HEAD_START).await;
        let began = Instant::now();
        call_once(cluster, primary, "all", &["LLEN", key]).await.map(|_| began.elapsed())
    };
    let (worked, produced, took) = join3(try_join_all(workers), try_join_all(producers), read).await;
    let took = worked.and(produced).and(took)?;
    ensure!(cluster, took <= HEAD_START, "pushes do not starve other commands", "{took:?}");
    Ok(())
}

/// Waits for several streams, which may have different primaries, and have only old entries.
async fn check_idle_reader(cluster: &Cluster) -> Result<(), Failed> {
    let keys = ["a", "b", "c"].map(|name| format!("{SEQUENTIAL_MARK}stream-{name}"));
    for key in &keys {
        call_once(cluster, 0, "all", &["XADD", key, "1-1", "field", "old"]).await?;
    }
    let [a, b, c] = keys.each_ref().map(String::as_str);
    let read = ["XREAD", "BLOCK", "2000", "STREAMS", a, b, c, "$", "$", "$"];
    let readers = try_join_all((0..cluster.len()).map(|node| call_once(cluster, node, "local", &read)));
    let write = async {
        sleep(HEAD_START).await;
        let began = Instant::now();
        for key in &keys {
            call_once(cluster, primary_of(cluster, key)?, "all", &["XDEL", key, "9-9"]).await?;
        }
        Ok::<_, Failed>(began.elapsed())
    };
    let (read, took) = join(readers, write).await;
    let took = read.and(took)?;
    ensure!(cluster, took <= HEAD_START, "an idle reader delays no writer", "{took:?}");
    Ok(())
}

/// Crashes the node of the oldest waiter just before a push.
async fn check_absent_waiter(cluster: &Cluster) -> Result<(), Failed> {
    let key = key_named("absent");
    let (primary, pop) = (primary_of(cluster, &key)?, ["BLPOP", &key, "10"]);
    let [absent, present] = [1, 2].map(|offset| (primary + offset) % cluster.len());
    let second = async {
        sleep(HEAD_START).await;
        (call_once(cluster, present, "local", &pop).await, Instant::now())
    };
    let push = async {
        sleep(2 * HEAD_START).await;
        cluster.crash(absent);
        (Instant::now(), call_once(cluster, primary, "local", &["RPUSH", &key, "job"]).await)
    };
    let (_, (served, served_at), (pushed_at, pushed)) =
        join3(call_once(cluster, absent, "local", &pop), second, push).await;
    let (served, took) = (pushed.and(served)?, served_at - pushed_at);
    let rule = "an absent waiter loses its turn";
    ensure!(cluster, has_job(&served) && took <= ABSENCE_BOUND, rule, "{served:?} after {took:?}");
    restart(cluster, absent).await;
    Ok(())
}

/// Stops and then crashes the primary, while clients of the other nodes poll, and one waits for long.
async fn check_failover(cluster: &Cluster) -> Result<(), Failed> {
    let (key, is_done) = (key_named("idle"), Cell::new(false));
    let primary = primary_of(cluster, &key)?;
    let poll = try_join_all((0..cluster.len()).filter(|node| *node != primary).map(async |node| {
        let mut client = Client::connect(cluster, node, "local").await?;
        while !is_done.get() {
            let began = Instant::now();
            client.call(&["BRPOP", &key, "0.2"]).await?;
            let took = began.elapsed();
            require(cluster, took <= SECOND / 5 + TIMEOUT_SLACK, "a waiter times out on time", || {
                format!("after {took:?} at {}", node_name(node))
            });
        }
        Ok::<_, Failed>(())
    }));
    let strike = async {
        sleep(HEAD_START).await;
        require_ok(cluster, cluster.stop(primary).await, "a node stops");
        restart(cluster, primary).await;
        let crash = async {
            sleep(3 * SECOND).await;
            cluster.crash(primary);
            sleep(DETECTION).await;
        };
        let [waiting, pushing] = [1, 2].map(|offset| (primary + offset) % cluster.len());
        let race = ("BLPOP K 30", "local", "RPUSH K job|LPOP K");
        let outcome = check_race(cluster, race, (waiting, pushing), crash).await;
        is_done.set(true);
        outcome
    };
    let (polled, raced) = join(poll, strike).await;
    restart(cluster, primary).await;
    polled.and(raced)
}

pub(super) async fn restart(cluster: &Cluster, node: usize) {
    start(cluster, node).await;
    all_settled(cluster, &cluster.running()).await;
    await_one_primary(cluster).await;
}
