//! One fault from beginning to end: clients work, a script injects the fault, and the cluster recovers.

use futures_util::stream::{self, StreamExt};
use tokio::sync::mpsc;

use super::clients::{Abandoned, Clients};
use super::*;

/// Maximum time until a well connected majority answers.
pub(super) const SERVICE_BOUND: Duration = Duration::from_secs(10);
/// Maximum time until every node answers after healing. Some have to reconnect, rejoin and copy the data first.
const RECOVERY_BOUND: Duration = Duration::from_secs(30);
pub(super) const POLL: Duration = Duration::from_millis(200);

const KEEPS_ROLE: &str = "a healthy primary keeps its role";

pub(super) struct Episode {
    pub(super) cluster: Cluster,
    pub(super) clients: Clients,
    name: String,
    stage: Stage,
    rng: RefCell<SmallRng>,
    /// The node that must stay the primary until the episode ends.
    pub(super) lasting_primary: Cell<Option<usize>>,
}

impl Stage {
    /// Runs `script`, which is given the primary, while clients work. Then heals the cluster and checks the history.
    pub(super) async fn play(&self, name: &str, script: impl AsyncFnOnce(&Episode, usize)) {
        let cluster = &self.cluster;
        cluster.world().trace().note(format_args!("episode {name}"));
        let (sender, mut receiver) = mpsc::unbounded_channel::<Abandoned>();
        let episode = Episode {
            cluster: cluster.clone(),
            clients: Clients::new(cluster, name, sender),
            name: name.to_owned(),
            stage: self.clone(),
            rng: RefCell::new(cluster.world().rng(name)),
            lasting_primary: Cell::new(None),
        };
        // The stream ends when the episode drops its clients.
        let abandoned = stream::poll_fn(|context| receiver.poll_recv(context));
        join(Box::pin(episode.run(script)), abandoned.for_each_concurrent(None, |work| work)).await;
    }
}

impl Episode {
    async fn run(self, script: impl AsyncFnOnce(&Episode, usize)) {
        let everyone = self.cluster.all_but(&[]);
        let Some(primary) = self.require_service(&everyone, SERVICE_BOUND).await else { return };
        let direct = async {
            for node in &everyone {
                self.clients.write_each(*node, SERVICE_BOUND).await;
            }
            self.sleep_ms(0..=500).await;
            script(&self, primary).await;
            self.recover().await;
            self.clients.is_done.set(true);
        };
        let clients = join_all(everyone.iter().map(|node| self.clients.work(*node)));
        join3(direct, clients, self.watch_primary()).await;

        self.cluster.converge(CONVERGENCE_BOUND).await;
        for node in everyone {
            let is_answered = self.clients.read_each(node).await;
            self.require(is_answered, "commands succeed in a healthy cluster", || node_name(node));
        }
        let violations = self.clients.history.borrow().violations();
        for broken in violations {
            self.cluster.violation(broken.rule, format!("{}: {}", self.name, broken.detail));
        }
    }

    async fn recover(&self) {
        let cluster = &self.cluster;
        let everyone = self.cluster.all_but(&[]);
        self.heal();
        start_each(cluster, &cluster.stopped()).await;
        self.require_service(&everyone, RECOVERY_BOUND).await;
        // Datagrams of slow links are still on their way, and a former primary may not have begun to rejoin.
        pass(cluster, 3 * SECOND).await;
        cluster.converge(CONVERGENCE_BOUND).await;
        all_settled(cluster, &everyone).await;
        pass(cluster, 2 * SECOND).await;

        let primary = self.require_service(&everyone, SERVICE_BOUND).await;
        self.check_role(primary);
    }

    async fn watch_primary(&self) {
        while !self.clients.is_done.get() {
            self.check_role(self.lasting_primary.get().and_then(|node| self.primary_at(node)));
            sleep(POLL).await;
        }
    }

    fn check_role(&self, primary: Option<usize>) {
        if let Some((expected, primary)) = self.lasting_primary.get().zip(primary)
            && primary != expected
        {
            self.lasting_primary.set(None);
            self.require(false, KEEPS_ROLE, || {
                format!("{} replaced {}", node_name(primary), node_name(expected))
            });
        }
    }

    /// Ends all partitions, delays and pauses.
    pub(super) fn heal(&self) {
        self.stage.mend_links();
        for node in self.cluster.running() {
            self.cluster.resume(node);
        }
    }

    /// Reports a violation, with each node's view of the routing, unless the rule `holds`.
    pub(super) fn require(&self, holds: bool, rule: &str, detail: impl FnOnce() -> String) {
        let view = |node: usize| {
            let engine = self.cluster.engine(node)?;
            let lagging = engine.status().routing?.lagging;
            let primary = self.primary_at(node);
            Some(format!(
                "{}: primary {primary:?}, lagging {lagging:?}, {:?}",
                node_name(node),
                engine.check_caught_up()
            ))
        };
        require(&self.cluster, holds, rule, || {
            let views = Vec::from_iter((0..self.cluster.len()).filter_map(view));
            format!("{}: {}; {}", self.name, detail(), views.join("; "))
        });
    }

    pub(super) fn draw(&self, range: RangeInclusive<u64>) -> u64 {
        self.rng.borrow_mut().random_range(range)
    }

    pub(super) fn choose<T: Copy>(&self, choices: &[T]) -> T {
        pick(&mut self.rng.borrow_mut(), choices)
    }

    pub(super) async fn sleep_ms(&self, range: RangeInclusive<u64>) {
        sleep(Duration::from_millis(self.draw(range))).await;
    }

    /// Returns the primary that a node's status names.
    pub(super) fn primary_at(&self, node: usize) -> Option<usize> {
        let primary = self.cluster.engine(node)?.status().routing?.primary?;
        (0..self.cluster.len()).find(|other| primary.as_str() == node_name(*other))
    }

    /// Writes a key that is not part of the history. Returns how long that took.
    pub(super) async fn probe(&self, node: usize) -> Result<Duration, Failed> {
        let sent = Instant::now();
        let key = format!("{SEQUENTIAL_MARK}probe");
        Box::pin(call_once(&self.cluster, node, "all", &["INCR", &key])).await?;
        Ok(sent.elapsed())
    }

    /// Waits until each of these nodes has answered a write, and all name one primary, which it returns. Taking longer
    /// than `bound` is a violation.
    pub(super) async fn require_service(&self, nodes: &[usize], bound: Duration) -> Option<usize> {
        let failure = RefCell::new(None::<(usize, Failed)>);
        let await_answer = async |node: usize| {
            while let Err(error) = self.probe(node).await {
                *failure.borrow_mut() = Some((node, error));
                sleep(POLL).await;
            }
        };
        let served = async {
            join_all(nodes.iter().map(|node| await_answer(*node))).await;
            loop {
                if let Some(primary) = self.primary_at(nodes[0])
                    && nodes.iter().all(|node| self.primary_at(*node) == Some(primary))
                {
                    return primary;
                }
                sleep(POLL).await;
            }
        };
        let primary = timeout(bound, served).await.ok();
        self.require(primary.is_some(), "service resumes", || {
            format!("not at all of {nodes:?} within {bound:?}, last failure {:?}", failure.borrow())
        });
        primary
    }
}
