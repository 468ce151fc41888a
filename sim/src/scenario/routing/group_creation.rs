//! Creates a new consumer group every few seconds from all nodes, as workers do when they start. Both sides of a
//! partition then create the same group, at different IDs, and every second time also its stream.

use super::groups::pending_ids;
use super::*;

const ROUND_S: u64 = 3;

pub(super) struct Creators<'a> {
    cluster: &'a Cluster,
    fault: Disruption,
    began: Instant,
    /// For each round, the IDs that a client added after it had seen the round's group exist.
    owed: RefCell<BTreeMap<u64, BTreeSet<String>>>,
}

/// Takes an error with this code for a success.
fn tolerate<T>(outcome: Result<T, Failed>, code: &str) -> Result<(), Failed> {
    match outcome {
        Err(Failed::Other(error)) if error.starts_with(code) => Ok(()),
        outcome => outcome.map(drop),
    }
}

impl<'a> Creators<'a> {
    pub(super) fn new(cluster: &'a Cluster, fault: Disruption) -> Self {
        Self { cluster, fault, began: Instant::now(), owed: RefCell::default() }
    }

    /// Returns the key and the group of a round.
    fn names(&self, round: u64) -> (String, String) {
        (key_named(format_args!("created-{:?}-{}", self.fault, round / 2)), round.to_string())
    }

    pub(super) async fn step(&self, client: &mut Client) -> Result<(), Failed> {
        let round = self.began.elapsed().as_secs() / ROUND_S;
        let (key, group) = self.names(round);
        client.call(&["XADD", &key, "NOMKSTREAM", "*", "job", "0"]).await?;
        tolerate(client.call(&["XGROUP", "CREATE", &key, &group, "$", "MKSTREAM"]).await, "BUSYGROUP")?;
        let id = client.call(&["XADD", &key, "*", "job", "1"]).await?.text()?;
        self.owed.borrow_mut().entry(round).or_default().insert(id);
        // The primary may have changed since the creation.
        let read = ["XREADGROUP", "GROUP", &group, "first", "COUNT", "1", "STREAMS", &key, ">"];
        tolerate(client.call(&read).await, "NOGROUP")
    }

    /// Reads the remaining entries. Nothing is acknowledged, so all that were delivered are pending.
    pub(super) async fn check(&self) -> Result<(), Failed> {
        let mut client = Client::connect(self.cluster, 0, "local").await?;
        for (round, owed) in self.owed.take() {
            let (key, group) = self.names(round);
            client.call(&["XREADGROUP", "GROUP", &group, "last", "STREAMS", &key, ">"]).await?;
            let pending = pending_ids(self.cluster, 0, "all", (&key, &group)).await?;
            let lost = Vec::from_iter(owed.difference(&pending));
            let rule = "a group delivers every entry after any of its creations";
            ensure!(self.cluster, lost.is_empty(), rule, "{key}, group {group}: not {lost:?}");
        }
        Ok(())
    }
}
