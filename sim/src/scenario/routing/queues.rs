//! Uses a list as a queue of unique elements, and explains every loss and duplicate by the fault.

use super::*;

/// How long waiters sleep before elements arrive.
const WAITERS_HEAD_START: Duration = Duration::from_millis(200);
/// Maximum time from a push until all waiters have an element. It ends before their retry after one second.
const WAKE_BOUND: Duration = Duration::from_millis(700);
/// When a second client blocks behind the one that will disconnect. Its first retry comes too late for `WAKE_BOUND`.
const SUCCESSOR_DELAY: Duration = Duration::from_millis(400);
/// When a blocked client disconnects: after its first attempt has ended, and before its retry.
const DISCONNECT_DELAY: Duration = Duration::from_millis(600);

/// When a node notices that a blocked client has disconnected.
#[derive(Debug, Clone, Copy)]
enum Noticed {
    BeforePush,
    /// Only when a push wakes the client. The server checks a socket that has unread requests once a second.
    OnWakeUp,
}

#[derive(Debug, Clone)]
struct Pop {
    /// Whether the element goes to the second list.
    is_move: bool,
}

type PopCall = Call<Pop, Option<usize>>;

struct Queue<'a> {
    cluster: &'a Cluster,
    fault: Disruption,
    key: String,
    moved_key: String,
    rng: RefCell<SmallRng>,
    /// The push of each element, which is its index.
    pushes: History<()>,
    /// The reply to a pop is its element.
    pops: History<Pop, Option<usize>>,
}

pub(super) async fn check(cluster: &Cluster) -> Result<(), Failed> {
    check_waiters(cluster, "first").await?;
    for fault in Disruption::draw(cluster) {
        let [key, moved_key] = ["queue", "moved"].map(|name| key_named(format_args!("{name}-{fault:?}")));
        let rng = RefCell::new(cluster.world().rng(&key));
        let pushes = History::default();
        let queue = Queue { cluster, fault, key, moved_key, rng, pushes, pops: History::default() };
        // Lists are routed under every setting.
        let period = repeat_during(cluster, fault, "local", async |client| queue.step(client).await).await?;
        queue.drain().await?;
        queue.check_losses();
        queue.check_duplicates(period);
        if fault.is_graceful() {
            queue.check_order().await?;
        }
    }
    check_waiters(cluster, "last").await?;
    // One of the nodes is the key's primary.
    for node in 0..cluster.len() {
        check_disconnect(cluster, node, Noticed::BeforePush).await?;
        check_disconnect(cluster, node, Noticed::OnWakeUp).await?;
    }
    Ok(())
}

impl Queue<'_> {
    async fn step(&self, client: &mut Client) -> Result<(), Failed> {
        let key = self.key.as_str();
        let kind = self.rng.borrow_mut().random_range(0..7);
        let pop: &[&str] = match kind {
            0 => &["RPOP", key],
            1 => &["BRPOP", key, "0.2"],
            2 => &["BLMOVE", key, &self.moved_key, "RIGHT", "LEFT", "0.2"],
            _ => {
                let element = self.pushes.len().to_string();
                let push = async { client.call(&["LPUSH", key, &element]).await.map(drop) };
                return self.pushes.record((), push).await;
            }
        };
        let call = async { popped(client.call(pop).await?) };
        self.pops.record(Pop { is_move: kind == 2 }, call).await.map(drop)
    }

    /// Returns the pops that returned each element, in the order of their replies.
    fn deliveries(&self) -> BTreeMap<usize, Vec<PopCall>> {
        let mut pops = self.pops.calls().clone();
        pops.sort_by_key(|pop| pop.ended);
        let mut deliveries = BTreeMap::<_, Vec<_>>::new();
        for pop in pops {
            if let Ok(Some(element)) = pop.outcome {
                deliveries.entry(element).or_default().push(pop);
            }
        }
        deliveries
    }

    /// Counts the remaining elements as delivered.
    async fn drain(&self) -> Result<(), Failed> {
        for element in elements(self.cluster, &self.key).await? {
            self.pops.record(Pop { is_move: false }, async { Ok::<_, Failed>(Some(element)) }).await?;
        }
        Ok(())
    }

    fn check_losses(&self) {
        let pushes = self.pushes.calls();
        let deliveries = self.deliveries();
        // After a crash, a pop that the successor has gets its reply.
        let is_unanswered = |pop: &&PopCall| self.fault.deposes() && pop.outcome == Err(Failed::Closed);
        let unanswered_pops = self.pops.calls().iter().filter(is_unanswered).count();
        let is_lost = |element: &usize| pushes[*element].outcome.is_ok() && !deliveries.contains_key(element);
        let lost = Vec::from_iter((0..pushes.len()).filter(is_lost));
        let rule = "only an unanswered pop loses an element";
        require(self.cluster, lost.len() <= unanswered_pops, rule, || {
            format!("{:?}: {lost:?} after {unanswered_pops} unanswered pops", self.fault)
        });
    }

    /// Each side of a split may deliver an element that both have, until they have merged their states.
    fn check_duplicates(&self, (began, ended): (Instant, Instant)) {
        let pushes = self.pushes.calls();
        for (element, pops) in &self.deliveries() {
            let is_explained = match (pushes.get(*element), &pops[..]) {
                (Some(_), [_]) => true,
                (Some(push), [first, second]) => {
                    let both_had_it = push.sent <= began || second.ended >= ended;
                    self.fault.splits() && first.ended >= began && both_had_it
                }
                _ => false,
            };
            require(self.cluster, is_explained, "only a split delivers an element twice", || {
                let push = pushes.get(*element);
                format!(
                    "{:?} from {began:?} to {ended:?}: {element} of {push:?} went to {pops:?}",
                    self.fault
                )
            });
        }
    }

    async fn check_order(&self) -> Result<(), Failed> {
        let mut shown = elements(self.cluster, &self.moved_key).await?;
        shown.sort_unstable();
        let pushes = self.pushes.calls();
        let deliveries = self.deliveries();
        let moves = deliveries.values().flatten().filter(|pop| pop.is_move);
        let moved = Vec::from_iter(moves.filter_map(|pop| pop.outcome.clone().ok()?));
        let rule = "a moved element is in its destination";
        ensure!(self.cluster, shown == moved, rule, "{shown:?} instead of {moved:?}");
        let calls = deliveries.iter().filter_map(|(element, pops)| Some((pushes.get(*element)?, &pops[0])));
        for (push, pop) in calls.clone() {
            let later = calls.clone().find(|(other, its_pop)| {
                push.was_answered_before(other.sent) && its_pop.was_answered_before(pop.sent)
            });
            let rule = "a queue delivers in order";
            ensure!(self.cluster, later.is_none(), rule, "{later:?} overtook {:?}", (push, pop));
        }
        Ok(())
    }
}

async fn elements(cluster: &Cluster, key: &str) -> Result<Vec<usize>, Failed> {
    call_once(cluster, 0, "all", &["LRANGE", key, "0", "-1"]).await?.indices()
}

/// Returns the element in the reply to a pop or a move.
fn popped(reply: Reply) -> Result<Option<usize>, Failed> {
    let element = match reply {
        Reply::Array(mut key_and_element) => key_and_element.pop(),
        Reply::Bulk(None) => None,
        element => Some(element),
    };
    element.map(|element| Ok(element.number()? as usize)).transpose()
}

/// Blocks two clients of one node on two lists, and pushes an element for each through another node.
async fn check_waiters(cluster: &Cluster, name: &str) -> Result<(), Failed> {
    for node in 0..cluster.len() {
        let [idle, key] = ["idle", "awaited"].map(|it| format!("{SEQUENTIAL_MARK}{it}-{name}-{node}"));
        let wait = async |_| popped(call_once(cluster, node, "local", &["BLPOP", &idle, &key, "5"]).await?);
        let push = async {
            sleep(WAITERS_HEAD_START).await;
            call_once(cluster, (node + 1) % cluster.len(), "local", &["RPUSH", &key, "0", "1"]).await
        };
        let pushed_at = Instant::now() + WAITERS_HEAD_START;
        let (elements, pushed) = join(join_all([0, 1].map(wait)), push).await;
        let (mut elements, took) =
            (elements.into_iter().collect::<Result<Vec<_>, _>>()?, pushed_at.elapsed());
        pushed?;
        elements.sort_unstable();
        let is_served = elements == [Some(0), Some(1)] && took <= WAKE_BOUND;
        let rule = "no waiter sleeps beside a list with elements";
        ensure!(cluster, is_served, rule, "{key} at {}: {elements:?} after {took:?}", node_name(node));
    }
    Ok(())
}

/// Blocks two clients of `node` on one list, disconnects the first, and pushes two elements through another node.
async fn check_disconnect(cluster: &Cluster, node: usize, noticed: Noticed) -> Result<(), Failed> {
    let key = key_named(format_args!("abandoned-{noticed:?}-{node}"));
    let (pop, leaves_at) = (["BLPOP", &key, "5"], Instant::now() + DISCONNECT_DELAY);
    let leave = async |recheck_interval| {
        let has_left = || async move {
            while Instant::now() < leaves_at {
                sleep(recheck_interval).await;
            }
        };
        Client::connect(cluster, node, "local").await?.call_until(&pop, has_left).await
    };
    let push = async {
        sleep_until(leaves_at).await;
        let pushed_at = Instant::now();
        call_once(cluster, (node + 1) % cluster.len(), "local", &["RPUSH", &key, "0", "1"])
            .await
            .map(|_| pushed_at)
    };
    let leave_and_push = async {
        match noticed {
            Noticed::BeforePush => (leave(Duration::from_millis(10)).await, push.await),
            Noticed::OnWakeUp => join(leave(SECOND), push).await,
        }
    };
    let succeed = async {
        sleep(SUCCESSOR_DELAY).await;
        (call_once(cluster, node, "local", &pop).await, Instant::now())
    };
    let ((abandoned, pushed_at), (served, served_at)) = join(leave_and_push, succeed).await;
    let (abandoned, served, took) = (abandoned?, popped(served?)?, served_at - pushed_at?);
    let rest = elements(cluster, &key).await?;
    let detail = || {
        format!(
            "{key} at {}: {abandoned:?}, then {served:?} after {took:?}, leaving {rest:?}",
            node_name(node)
        )
    };
    let is_complete = abandoned.is_none() && served == Some(0) && rest == [1];
    require(cluster, is_complete, "no element is popped for a client that has left", detail);
    // A waiter that stayed in the queue would take the wake-up of the one behind it.
    require(cluster, took <= WAKE_BOUND, "a client that has left leaves no waiter", detail);
    Ok(())
}
