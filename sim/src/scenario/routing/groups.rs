//! Consumes a stream with a group at all nodes, and compares the group's final state with what the consumers saw.

use super::group_creation::Creators;
use super::*;

const GROUP: &str = "workers";
/// How long consumers sleep before entries arrive.
const CONSUMERS_HEAD_START: Duration = Duration::from_millis(300);
/// Maximum time from an addition until a blocked consumer has its entry.
const WAKE_BOUND: Duration = Duration::from_millis(600);
/// The number of entries by which reads trail additions. Both sides of a partition then deliver the same ones at first,
/// and later their own.
const BACKLOG: usize = 6;

/// An entry's ID, and the number of its job.
type Entry = (String, usize);

#[derive(Default)]
struct GroupModel {
    jobs: usize,
    /// The entries whose `XADD` was answered.
    added: Vec<Entry>,
    /// How often each entry was returned as a new one.
    deliveries: BTreeMap<Entry, usize>,
    /// The IDs for which an `XACK` was sent, and whether one was answered with 1.
    acknowledgements: BTreeMap<String, bool>,
}

struct Consumers<'a> {
    cluster: &'a Cluster,
    fault: Disruption,
    /// Whether the primary may answer writes that its successor lacks, because they have overflowed its log.
    may_miss_writes: bool,
    key: String,
    rng: RefCell<SmallRng>,
    model: RefCell<GroupModel>,
}

/// Gives a third of the runs replication logs that overflow whenever two keys change at once.
pub(super) fn draw_tuning(world: &World) -> Tuning {
    let overflows = world.rng("tuning").random_ratio(1, 3);
    world.parameter("overflows", overflows);
    if overflows { Tuning { outbox_keys_limit: 1, ..Tuning::default() } } else { Tuning::default() }
}

fn overflows(cluster: &Cluster) -> bool {
    cluster.tuning().outbox_keys_limit == 1
}

/// Waits for the repairs of overflowed logs. Without overflows, every node shows a routed write once it is answered.
async fn await_repairs(cluster: &Cluster) {
    if overflows(cluster) {
        cluster.converge(CONVERGENCE_BOUND).await;
    }
}

pub(super) async fn check(cluster: &Cluster) -> Result<(), Failed> {
    check_blocked_consumers(cluster, "first").await?;
    for fault in Disruption::draw(cluster) {
        let key = create(cluster, format_args!("{fault:?}")).await?;
        let rng = RefCell::new(cluster.world().rng(&key));
        let may_miss_writes = overflows(cluster) && !fault.is_graceful();
        let consumers = Consumers { cluster, fault, may_miss_writes, key, rng, model: RefCell::default() };
        let creators = Creators::new(cluster, fault);
        let step = async |client: &mut Client| {
            let creates = consumers.rng.borrow_mut().random_ratio(1, 5);
            if creates { creators.step(client).await } else { consumers.step(client).await }
        };
        repeat_during(cluster, fault, "local", step).await?;
        // The first reads see the merged state, and the last ones what a writer has made of it. Writes that a crash
        // has lost may have made entries pending, or created a group.
        if !consumers.may_lose_writes() {
            consumers.check_pending().await?;
            creators.check().await?;
        }
        consumers.drain().await?;
        consumers.check_pending().await?;
    }
    check_blocked_consumers(cluster, "last").await
}

async fn create(cluster: &Cluster, name: impl std::fmt::Display) -> Result<String, Failed> {
    let key = key_named(format_args!("jobs-{name}"));
    call_once(cluster, 0, "local", &["XGROUP", "CREATE", &key, GROUP, "$", "MKSTREAM"]).await?;
    await_repairs(cluster).await;
    Ok(key)
}

impl Consumers<'_> {
    fn may_lose_writes(&self) -> bool {
        self.may_miss_writes && self.fault == Disruption::Crash
    }

    async fn step(&self, client: &mut Client) -> Result<(), Failed> {
        let (kind, acknowledges, consumer) = {
            let mut rng = self.rng.borrow_mut();
            (rng.random_range(0..10), rng.random::<bool>(), rng.random_range(0..3).to_string())
        };
        let count = if consumer == "0" { "1" } else { "3" };
        let has_backlog = {
            let model = self.model.borrow();
            model.added.len() > model.deliveries.len() + BACKLOG
        };
        let received = match kind {
            0..=3 if has_backlog => self.read(client, &consumer, count).await?,
            4 => {
                let claim = ["XAUTOCLAIM", &self.key, GROUP, &consumer, "100", "0", "COUNT", "1"];
                entries(item(client.call(&claim).await?, 1)?)?
            }
            _ => return self.add(client).await,
        };
        for (id, _) in received.into_iter().filter(|_| acknowledges) {
            self.model.borrow_mut().acknowledgements.entry(id.clone()).or_default();
            if client.call(&["XACK", &self.key, GROUP, &id]).await?.number()? == 1 {
                self.model.borrow_mut().acknowledgements.insert(id, true);
            }
        }
        Ok(())
    }

    async fn add(&self, client: &mut Client) -> Result<(), Failed> {
        let job = self.model.borrow().jobs;
        self.model.borrow_mut().jobs += 1;
        let id = client.call(&["XADD", &self.key, "*", "job", &job.to_string()]).await?.text()?;
        self.model.borrow_mut().added.push((id, job));
        Ok(())
    }

    async fn read(&self, client: &mut Client, consumer: &str, count: &str) -> Result<Vec<Entry>, Failed> {
        let read =
            format!("XREADGROUP GROUP {GROUP} {consumer} COUNT {count} BLOCK 200 STREAMS {} >", self.key);
        let entries = delivered(client.run(&read).await?)?;
        for entry in &entries {
            *self.model.borrow_mut().deliveries.entry(entry.clone()).or_default() += 1;
        }
        Ok(entries)
    }

    async fn pending_at(&self, node: usize) -> Result<BTreeSet<String>, Failed> {
        pending_ids(self.cluster, node, "local", (&self.key, GROUP)).await
    }

    async fn stored(&self) -> Result<Vec<Entry>, Failed> {
        entries(call_once(self.cluster, 0, "all", &["XRANGE", &self.key, "-", "+"]).await?)
    }

    /// Reads the remaining entries, and checks that each was delivered.
    async fn drain(&self) -> Result<(), Failed> {
        let (cluster, fault) = (self.cluster, self.fault);
        // A read that was not answered has left its entry pending.
        let pending = self.pending_at(0).await?;
        let mut client = Client::connect(cluster, 0, "local").await?;
        while !self.read(&mut client, "last", "50").await?.is_empty() {}
        await_repairs(cluster).await;
        let stored = self.stored().await?;
        let GroupModel { added, deliveries, acknowledgements, .. } = &*self.model.borrow();
        let owed = if self.may_lose_writes() { &stored } else { added };
        let was_claimed = |id: &String| pending.contains(id) || acknowledgements.contains_key(id);
        let lost =
            Vec::from_iter(owed.iter().filter(|it| !deliveries.contains_key(*it) && !was_claimed(&it.0)));
        ensure!(cluster, lost.is_empty(), "a group delivers every entry", "{fault:?}: not {lost:?}");
        let count_max = 1 + usize::from(fault.splits()) + usize::from(self.may_miss_writes);
        let repeated = Vec::from_iter(deliveries.iter().filter(|(_, count)| **count > count_max));
        let rule = "only a split or a missed write repeats a delivery";
        ensure!(cluster, repeated.is_empty(), rule, "{fault:?}: {repeated:?}");
        Ok(())
    }

    async fn check_pending(&self) -> Result<(), Failed> {
        let (cluster, fault) = (self.cluster, self.fault);
        let all = self.stored().await?;
        // Both sides of a partition may give out one ID, which is then pending for both entries or for none.
        let is_unique = |id: &String| all.iter().filter(|(other, _)| other == id).count() == 1;
        for node in 0..cluster.len() {
            let pending = self.pending_at(node).await?;
            let GroupModel { deliveries, acknowledgements, .. } = &*self.model.borrow();
            // The acknowledgement must have survived.
            let is_revived = |id: &&String| {
                acknowledgements.get(*id) == Some(&true) && is_unique(id) && !self.may_lose_writes()
            };
            let revived = Vec::from_iter(pending.iter().filter(is_revived));
            let rule = "an acknowledged entry is not pending";
            ensure!(cluster, revived.is_empty(), rule, "{fault:?}, at {node}: {revived:?}");
            let is_dropped = |(id, _): &&Entry| !pending.contains(id) && !acknowledgements.contains_key(id);
            let survivors = deliveries.keys().filter(|it| !self.may_lose_writes() || all.contains(it));
            let dropped = Vec::from_iter(survivors.filter(is_dropped));
            let rule = "an entry is pending until it is acknowledged";
            ensure!(cluster, dropped.is_empty(), rule, "{fault:?}, at {node}: {dropped:?}");
        }
        Ok(())
    }
}

pub(super) async fn pending_ids(
    cluster: &Cluster,
    node: usize,
    route: &str,
    (key, group): (&str, &str),
) -> Result<BTreeSet<String>, Failed> {
    let list = ["XPENDING", key, group, "-", "+", "1000000"];
    let pending = call_once(cluster, node, route, &list).await?.items()?;
    pending.into_iter().map(|pending| item(pending, 0)?.text()).collect()
}

fn item(reply: Reply, index: usize) -> Result<Reply, Failed> {
    reply.items()?.into_iter().nth(index).ok_or_else(|| Failed::Other("an array is too short".to_owned()))
}

fn entries(reply: Reply) -> Result<Vec<Entry>, Failed> {
    let parse = |entry: Reply| -> Result<Entry, Failed> {
        match <[Reply; 2]>::try_from(entry.items()?) {
            Ok([id, fields]) => Ok((id.text()?, item(fields, 1)?.number()? as usize)),
            Err(other) => Err(Failed::Other(format!("{other:?} is not an entry"))),
        }
    };
    reply.items()?.into_iter().map(parse).collect()
}

/// Returns the entries in the reply to a read of one stream.
fn delivered(reply: Reply) -> Result<Vec<Entry>, Failed> {
    reply.items()?.pop().map_or(Ok(Vec::new()), |stream| entries(item(stream, 1)?))
}

/// Blocks a consumer at each node, and adds an entry for each.
async fn check_blocked_consumers(cluster: &Cluster, name: &str) -> Result<(), Failed> {
    let key = create(cluster, name).await?;
    let consume = async |node: usize| {
        let read = format!("XREADGROUP GROUP {GROUP} {node} COUNT 1 BLOCK 5000 STREAMS {key} >");
        delivered(call_once(cluster, node, "local", &words(&read)).await?)
    };
    let produce = async {
        sleep(CONSUMERS_HEAD_START).await;
        for job in 0..cluster.len() {
            call_once(cluster, job, "local", &["XADD", &key, "*", "job", &job.to_string()]).await?;
        }
        Ok::<_, Failed>(Instant::now())
    };
    let (shares, added_at) = join(join_all((0..cluster.len()).map(consume)), produce).await;
    let (shares, took) = (shares.into_iter().collect::<Result<Vec<_>, _>>()?, added_at?.elapsed());
    let jobs = BTreeSet::from_iter(shares.iter().flatten().map(|(_, job)| *job));
    let rule = "each blocked consumer gets an entry";
    require(cluster, jobs.len() == cluster.len() && took <= WAKE_BOUND, rule, || {
        format!("{key}: {shares:?} after {took:?}")
    });
    Ok(())
}
