//! The writer's client, and a journal of its writes that shows what another node lacks.

use tokio::time::interval;

use super::plan::{LinkPlan, WRITER};
use super::*;

/// A small key that is written only once.
pub(super) const QUIET_KEY: &str = "quiet";
pub(super) const EDITS_PER_S: u64 = 10;
const VALUE_BYTES: u64 = 2_000;
const MEMBER_BYTES: u64 = 200;
/// The size of a write's timestamp and lengths.
const METADATA_BYTES: u64 = 16;

/// Small changes of the large keys. `V` stands for new random text, and `N` for a new number.
const COLLECTION_EDITS: [&str; 3] = ["HSET hash N V", "SADD set V", "ZADD sorted N V"];
const ROUTED_EDITS: [&str; 2] = ["RPUSH list V", "XADD stream * field V"];
const STRING_EDITS: [&str; 4] =
    ["APPEND string V", "EXPIRE string N", "SETRANGE string 5000 V", "GETEX string EX N"];

pub(super) struct Load<'a> {
    cluster: &'a Cluster,
    plan: &'a LinkPlan,
    rng: RefCell<SmallRng>,
    journal: RefCell<Vec<Write>>,
}

struct Write {
    key: String,
    /// The key's [`length`] after the write. Keys never shrink.
    length: usize,
    bytes: u64,
    at: Instant,
}

impl<'a> Load<'a> {
    pub(super) fn new(cluster: &'a Cluster, plan: &'a LinkPlan) -> Self {
        let rng = RefCell::new(cluster.world().rng("slow links load"));
        Self { cluster, plan, rng, journal: RefCell::default() }
    }

    pub(super) async fn create_keys(&self) -> Checked {
        self.set(QUIET_KEY, 10).await?;
        self.set("string", self.plan.large_key_bytes).await?;
        let mut client = self.connect().await?;
        for edit in self.collection_edits() {
            let members = 0..self.plan.large_key_bytes / MEMBER_BYTES;
            self.send(&mut client, &Vec::from_iter(members.map(|_| self.command(edit, MEMBER_BYTES))))
                .await?;
        }
        Ok(())
    }

    fn collection_edits(&self) -> impl Iterator<Item = &'static str> {
        COLLECTION_EDITS.into_iter().chain(ROUTED_EDITS.into_iter().filter(|_| self.plan.routes))
    }

    pub(super) async fn set(&self, key: &str, bytes: u64) -> Checked {
        Ok(self.send(&mut self.connect().await?, &[self.command(&format!("SET {key} V"), bytes)]).await?)
    }

    /// Writes at the planned rate until `work` ends.
    pub(super) async fn during<T>(&self, work: impl Future<Output = Result<T, Broken>>) -> Result<T, Broken> {
        tokio::select! {
            biased;
            Err(broken) = self.write_forever() => Err(broken),
            outcome = work => outcome,
        }
    }

    /// Edits the large keys in turn, and fills the rest of the load with new keys, which cannot coalesce.
    async fn write_forever(&self) -> Result<Infallible, Broken> {
        let wire_bytes_per_s = self.plan.bandwidth * self.plan.load_percent / 100 - BACKGROUND_BYTES_PER_S;
        // A tenth is left for keys, metadata and headers.
        let tick_bytes = wire_bytes_per_s * 9 / 10 / EDITS_PER_S - MEMBER_BYTES;
        let values = tick_bytes.div_ceil(VALUE_BYTES);
        let string_edits = STRING_EDITS.into_iter().filter(|_| self.plan.edits_string);
        let mut client = self.connect().await?;
        let mut ticks = interval(Duration::from_millis(1_000 / EDITS_PER_S));
        loop {
            for edit in self.collection_edits().chain(string_edits.clone()) {
                ticks.tick().await;
                let mut commands = vec![self.command(edit, MEMBER_BYTES)];
                commands.extend((0..values).map(|_| self.command("SET N V", tick_bytes / values)));
                match self.send(&mut client, &commands).await {
                    // A partition can cut a primary off before it answers, which leaves the write in doubt.
                    Err(Failed::Closed) if self.plan.has_takeovers() => client = self.connect().await?,
                    sent => sent?,
                }
            }
        }
    }

    async fn connect(&self) -> Result<Client, Broken> {
        Ok(Client::connect(self.cluster, WRITER, "local").await?)
    }

    fn command(&self, template: &str, value_bytes: u64) -> Vec<String> {
        let mut rng = self.rng.borrow_mut();
        Vec::from_iter(template.split(' ').map(|word| match word {
            "N" => rng.random_range(1_000_000..2_000_000_000_u64).to_string(),
            "V" => (0..value_bytes).map(|_| char::from(b'0' + rng.random::<u8>() % 64)).collect(),
            _ => word.to_owned(),
        }))
    }

    async fn send(&self, client: &mut Client, commands: &[Vec<String>]) -> Result<(), Failed> {
        let writer = self.cluster.try_engine(WRITER)?;
        for commands in commands.chunks(32) {
            client.pipeline(commands).await?;
            self.journal.borrow_mut().extend(commands.iter().map(|words| Write {
                key: words[1].clone(),
                length: length(&writer, &words[1]),
                bytes: words[1..].iter().map(String::len).sum::<usize>() as u64 + METADATA_BYTES,
                at: Instant::now(),
            }));
        }
        Ok(())
    }

    pub(super) fn writes(&self) -> usize {
        self.journal.borrow().len()
    }

    /// Returns the size of the writes from number `first` on, to the keys that a node holds.
    pub(super) fn bytes_since(&self, first: usize, node: &Engine) -> u64 {
        let journal = self.journal.borrow();
        journal[first..]
            .iter()
            .filter(|write| node.holds(write.key.as_bytes()))
            .map(|write| write.bytes)
            .sum()
    }

    /// Returns the number of the oldest write from `first` on that a node lacks, or else that of the next write.
    pub(super) fn first_missing(&self, first: usize, node: &Engine) -> usize {
        let has =
            |write: &&Write| !node.holds(write.key.as_bytes()) || length(node, &write.key) >= write.length;
        first + self.journal.borrow()[first..].iter().take_while(has).count()
    }

    pub(super) fn age(&self, write: usize) -> Duration {
        self.journal.borrow().get(write).map_or(Duration::ZERO, |write| write.at.elapsed())
    }
}

/// Returns the number of elements or bytes in a node's own copy of a key.
fn length(node: &Engine, key: &str) -> usize {
    let length = node.read(key.as_bytes(), |view| {
        let view = view?;
        Some(match key {
            "hash" => view.map()?.len(),
            "set" => view.members()?.len(),
            "sorted" => view.sorted()?.len(),
            "list" => view.list()?.len(),
            "stream" => view.stream()?.len(),
            _ => view.text()?.len(),
        })
    });
    length.unwrap_or(0)
}
