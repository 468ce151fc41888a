//! A write through a node that does not own its key reaches one owner late. Meanwhile the key is replaced, evicted
//! by both owners and started afresh. The deleted write must not join the new life, and neither must the copy that an
//! abandoned read has fetched.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "late-write",
    summary: "a deleted write reaches an owner after its key was evicted and started afresh: it stays deleted",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        // The slow link must stay connected.
        let tuning = Tuning { suspicion: Duration::from_secs(40), ..Tuning::default() };
        play(cluster_of(&world.with_replicas(OWNERS), &[SMALL, SMALL, LARGE], tuning), steps)
    })
};

const OWNERS: NonZeroU16 = NonZeroU16::new(2).unwrap();
const PROMPT: usize = 0;
const LATE: usize = 1;
const WRITER: usize = 2;
const LATENCY_MS: u64 = 5_000;
/// Time in which a write crosses a healthy link.
const HOP: Duration = Duration::from_millis(200);
/// Longer than the time within which a fresh start counts as concurrent with an evicted write.
const PAUSE: Duration = Duration::from_millis(1_300);

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    sleep(SPREAD).await;
    let (owner, writer) = (cluster.try_cache(PROMPT)?, cluster.try_cache(WRITER)?);
    let is_wanted = |key: &Key| !key.is_string() && !writer.engine().holds(key.name.as_bytes());
    let keys: Vec<Key> = keys(100).into_iter().filter(is_wanted).take(4).collect();
    let (written, read) = keys.split_at(2);
    extend(&owner.with(Consistency::All), read).await?;
    let written_names = Vec::from_iter(written.iter().map(|key| key.name.as_bytes()));
    let pins = writer.engine().recall(written_names, Access::Write).await;
    cluster.slow_down(WRITER, LATE, Some(LinkFaults::latency(LATENCY_MS)));
    for key in written {
        key.extend_copy(writer.engine())?;
    }
    drop(pins);
    let reader = writer.with(Consistency::Quorum);
    for key in read {
        // The engine is called directly, because `Cache` would forward the read instead of fetching a copy.
        let fetch = reader.engine().prepare([key.name.as_bytes()], Access::Read, Consistency::Quorum);
        // Only one owner answers before the read is abandoned.
        let _ = timeout(HOP, fetch).await;
    }
    write_new(&owner, &keys).await?;
    sleep(PAUSE).await;
    evict(cluster, PROMPT, &[PROMPT, LATE], &names(&keys)).await?;
    write_old(&owner, &keys).await?;
    sleep(HOP).await;
    cluster.slow_down(WRITER, LATE, None);
    sleep(Duration::from_millis(LATENCY_MS) + SPREAD).await;
    let rule = "a deleted write does not join a later life of its key";
    expect_everywhere(cluster, &keys, &[Shown::Old, Shown::Miss], rule).await;
    Ok(())
}
