//! Publishes numbered messages through all nodes, and checks what a subscriber at each node receives.

use futures_util::future::{Either, FutureExt, select};

use super::*;

const STORE_AND_PUBLISH: &str =
    "redis.call('SET', KEYS[1], 'result') redis.call('PUBLISH', ARGV[1], ARGV[2])";
const EXPIRING_KEYS: usize = 24;

/// What the subscriber at one node has received.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) node: usize,
    pub(super) messages: Vec<String>,
    /// The messages that arrived before the key that they name.
    early: Vec<String>,
    pub(super) is_disconnected: bool,
}

/// A channel on which each message names a key that its publisher has written before.
struct Channel<'a> {
    cluster: &'a Cluster,
    name: String,
    /// Each answered message, with its number of receivers unless a script published it.
    answered: RefCell<Vec<(String, Option<i64>)>>,
    attempts: RefCell<usize>,
}

pub(super) async fn check(cluster: &Cluster) -> Result<(), Failed> {
    check_slow_links(cluster).await?;
    check_expiry(cluster).await?;
    for fault in Disruption::draw(cluster) {
        let (channel, primary) =
            (Channel::new(cluster, &format!("{fault:?}")), primary_of(cluster, &key_named(""))?);
        let nodes = Vec::from_iter((0..cluster.len()).filter(|node| *node != primary || fault.deposes()));
        let publish =
            repeat_during(cluster, fault, "decisions", async |client| channel.publish(client).await);
        let received = receive_during(cluster, &nodes, &channel.name, publish).await?;
        channel.check(&received, Some(fault));
    }
    if cluster.owners() > 2 {
        check_lost_sender(cluster).await?;
        check_unsent_message(cluster).await?;
    }
    Ok(())
}

/// Crashes a node whose answered messages another node has missed, so that only a third one knows of them.
async fn check_lost_sender(cluster: &Cluster) -> Result<(), Failed> {
    let (channel, (sender, receiver)) = (Channel::new(cluster, "lost"), (1, 2));
    let publish = async {
        cluster.cut(Cut::BothWays, &[sender], &[receiver]);
        call_once(cluster, sender, "local", &["PUBLISH", &channel.name, "missed"]).await?;
        channel.answered.borrow_mut().push(("missed".to_owned(), None));
        cluster.crash(sender);
        cluster.join_sides();
        start(cluster, sender).await;
        all_settled(cluster, &cluster.running()).await;
        sleep(REPLY_BOUND).await;
        Ok(())
    };
    channel
        .check(&receive_during(cluster, &[receiver], &channel.name, publish).await?, Some(Disruption::Crash));
    Ok(())
}

/// Crashes a primary that has replicated a script's write and receipt, but has not sent its message yet.
async fn check_unsent_message(cluster: &Cluster) -> Result<(), Failed> {
    await_one_primary(cluster).await;
    let channel = Channel::new(cluster, "unsent");
    let key = key_named("unsent");
    let primary = primary_of(cluster, &key)?;
    let others = cluster.all_but(&[primary]);
    let has_arrived = || others.iter().any(|node| cluster.shows(*node, &key));
    let crash = async {
        poll_until(SECOND, Duration::from_millis(1), has_arrived).await;
        // The write reaches the remaining owners.
        sleep(Duration::from_millis(20)).await;
        cluster.crash(primary);
    };
    let publish = async {
        let command = ["EVAL", STORE_AND_PUBLISH, "1", &key, &channel.name, &key];
        let call = call_once(cluster, others[0], "decisions", &command);
        // The primary publishes only after the write is acknowledged, so slow links to it delay the message.
        let links = Vec::from_iter(others.iter().map(|node| (*node, primary)));
        let (reply, ()) = with_links(cluster, &links, SLOW, join(call, crash)).await;
        if reply.is_ok() {
            channel.answered.borrow_mut().push((key.clone(), None));
        }
        start(cluster, primary).await;
        all_settled(cluster, &cluster.running()).await;
        sleep(REPLY_BOUND).await;
        Ok(())
    };
    let received = receive_during(cluster, &others, &channel.name, Box::pin(publish)).await?;
    channel.check(&received, Some(Disruption::Crash));
    await_one_primary(cluster).await;
    Ok(())
}

/// Publishes in each way through each node, while links are slow or reorder.
async fn check_slow_links(cluster: &Cluster) -> Result<(), Failed> {
    let (channel, links) = (Channel::new(cluster, "slow"), links_from_primary(cluster, &key_named(""))?);
    let publish = async {
        for (links, faults) in
            [(&links[..], SHUFFLING), (&links[..1], SLOW), (&[(links[0].1, links[1].1)], SLOW)]
        {
            let publishers = try_join_all((0..cluster.len()).map(async |node| {
                let mut client = Client::connect(cluster, node, "decisions").await?;
                for _ in 0..4 {
                    channel.publish(&mut client).await?;
                }
                Ok::<_, Failed>(())
            }));
            // QUIC takes a sudden delay for loss, and the retransmissions can make a member lag.
            with_links(cluster, links, faults, sleep(5 * SECOND).then(|()| publishers)).await?;
        }
        Ok(())
    };
    channel.check(&receive_during(cluster, &cluster.running(), &channel.name, publish).await?, None);
    Ok(())
}

/// Lets keys expire, which every owner notices by its own clock.
async fn check_expiry(cluster: &Cluster) -> Result<(), Failed> {
    call_once(cluster, 1, "local", &["CONFIG", "SET", "notify-keyspace-events", "Ex"]).await?;
    let keys = Vec::from_iter((0..EXPIRING_KEYS).map(|key| format!("{SEQUENTIAL_MARK}expiring-{key:02}")));
    let expire = async {
        let mut rng = cluster.world().rng("expiry");
        for (index, key) in keys.iter().enumerate() {
            let ttl_ms = rng.random_range(20..1_500).to_string();
            call_once(cluster, index % cluster.len(), "all", &["SET", key, "v", "PX", &ttl_ms]).await?;
        }
        sleep(4 * SECOND).await;
        Ok(())
    };
    for mut received in receive_during(cluster, &cluster.running(), "__keyevent@0__:expired", expire).await? {
        received.messages.sort();
        require(cluster, received.messages == keys, "an expiry is reported once", || {
            format!("at {}: {:?}", node_name(received.node), received.messages)
        });
    }
    call_once(cluster, 0, "local", &["CONFIG", "SET", "notify-keyspace-events", ""]).await.map(drop)
}

/// Subscribes at each of `nodes`, and returns what they receive until shortly after `work`.
pub(super) async fn receive_during<T>(
    cluster: &Cluster,
    nodes: &[usize],
    channel: &str,
    work: impl Future<Output = Result<T, Failed>>,
) -> Result<Vec<Received>, Failed> {
    let mut subscribers = Vec::new();
    for node in nodes {
        let mut client = Client::connect(cluster, *node, "local").await?;
        client.call(&["SUBSCRIBE", channel]).await?;
        subscribers.push((client, Received { node: *node, ..Received::default() }));
    }
    {
        let receiving =
            try_join_all(subscribers.iter_mut().map(|(client, log)| receive(cluster, client, log)));
        let work = async {
            work.await?;
            sleep(SECOND).await;
            Ok::<_, Failed>(())
        };
        match select(pin!(work), pin!(receiving)).await {
            Either::Left((outcome, _)) => outcome?,
            Either::Right((outcome, work)) => outcome.and(work.await)?,
        }
    }
    Ok(subscribers.into_iter().map(|(_, received)| received).collect())
}

/// Receives messages until the node disconnects the client, and looks for the key that each one names.
async fn receive(cluster: &Cluster, client: &mut Client, log: &mut Received) -> Result<(), Failed> {
    let mut reader = Client::connect(cluster, log.node, "local").await?;
    while let Some(messages) = client.messages().await? {
        log.messages.extend(messages.iter().cloned());
        let lookup = Vec::from_iter(["MGET"].into_iter().chain(messages.iter().map(String::as_str)));
        // In a partition the owners may be out of reach.
        let values = reader.call(&lookup).await.and_then(Reply::items).unwrap_or_default();
        let early = messages.into_iter().zip(values).filter(|(_, value)| *value == Reply::Bulk(None));
        log.early.extend(early.map(|(key, _)| key));
    }
    log.is_disconnected = true;
    Ok(())
}

impl<'a> Channel<'a> {
    fn new(cluster: &'a Cluster, name: &str) -> Self {
        let name = key_named(format_args!("channel-{name}"));
        Self { cluster, name, answered: RefCell::default(), attempts: RefCell::default() }
    }

    /// Stores a result and publishes its key: with two commands, in a transaction, or in a script.
    async fn publish(&self, client: &mut Client) -> Result<(), Failed> {
        let attempt = self.attempts.replace_with(|attempts| *attempts + 1);
        let key = format!("{}-{attempt}", self.name);
        let (store, publish) = (["SET", &key, "result"], ["PUBLISH", &self.name, &key]);
        let receivers = match attempt % 3 {
            0 => {
                client.call(&store).await?;
                Some(client.call(&publish).await?)
            }
            1 => {
                for command in [&["MULTI"][..], &store, &publish] {
                    client.call(command).await?;
                }
                client.call(&["EXEC"]).await?.items()?.pop()
            }
            _ => {
                client.call(&["EVAL", STORE_AND_PUBLISH, "1", &key, &self.name, &key]).await.map(|_| None)?
            }
        };
        let receivers = receivers.map(Reply::number).transpose()?;
        self.answered.borrow_mut().push((key, receivers));
        Ok(())
    }

    fn check(&self, subscribers: &[Received], fault: Option<Disruption>) {
        let (cluster, answered) = (self.cluster, self.answered.borrow());
        let is_healthy = fault.is_none_or(Disruption::is_graceful);
        for Received { node, messages, early, is_disconnected } in subscribers {
            let at = format!("{fault:?}, at {}", node_name(*node));
            let distinct = BTreeSet::from_iter(messages);
            let rule = "no message arrives twice";
            ensure!(cluster, distinct.len() == messages.len(), rule, "{at}: {messages:?}");
            let missed = answered.iter().find(|(message, _)| !distinct.contains(message));
            let rule = "a subscriber that missed a message is disconnected";
            ensure!(cluster, missed.is_none() || *is_disconnected, rule, "{at}: {missed:?}");
            if !is_healthy {
                continue;
            }
            require(cluster, !is_disconnected, "a healthy cluster keeps its subscribers", || at.clone());
            let rule = "a subscriber can read what was written before a message";
            ensure!(cluster, early.is_empty(), rule, "{at}: {early:?}");
            let differs = messages.iter().zip(&subscribers[0].messages).find(|(one, other)| one != other);
            ensure!(cluster, differs.is_none(), "all subscribers see one order", "{at}: {differs:?}");
        }
        let miscounted =
            answered.iter().find(|(_, count)| count.is_some_and(|it| it != subscribers.len() as i64));
        require(cluster, miscounted.is_none() || !is_healthy, "PUBLISH counts all receivers", || {
            format!("{fault:?}: {miscounted:?} with {} subscribers", subscribers.len())
        });
    }
}
