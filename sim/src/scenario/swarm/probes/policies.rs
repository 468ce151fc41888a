//! Checks on a single node that each eviction policy chooses the victims that it promises.

use super::*;
use crate::cluster::TAGGED_PREFIX;

const LIMIT_BYTES: u64 = 400_000;
const VALUE_BYTES: usize = 900;
/// A number of values that fill about a quarter of the memory.
const QUARTER: usize = 90;
const PREFERS: &str = "a policy evicts the keys that it values least";

/// A node at its memory limit.
struct Subject {
    cluster: Cluster,
    cache: Cache,
}

pub(super) async fn probe(world: &World) -> Checked {
    use EvictionPolicy::{AllKeysLfu, AllKeysLru, NoEviction, VolatileTtl};
    let mut rng = world.rng("probed policy");
    let policy = *[AllKeysLru, AllKeysLfu, VolatileTtl, NoEviction].choose(&mut rng).unwrap_or(&AllKeysLru);
    let has_namespace_limit = matches!(policy, AllKeysLru | AllKeysLfu) && rng.random();
    world.parameter("probed_policy", policy);
    let cluster = Cluster::new(world.clone(), 1, Tuning::default(), Writers::Anyone);
    cluster.limit_memory(0, MemoryLimit { bytes: Some(LIMIT_BYTES), policy });
    if has_namespace_limit {
        cluster.limit_tagged(0, LIMIT_BYTES / 8);
    }
    cluster.start_all().await;
    let checks = async {
        let subject = Subject { cluster: cluster.clone(), cache: cluster.try_cache(0)? };
        if has_namespace_limit {
            subject.check_namespace_limit().await?;
        }
        match policy {
            AllKeysLru | AllKeysLfu => {
                subject.check_used_keys_stay(policy).await?;
                subject.check_tombstones_go_first().await
            }
            VolatileTtl => {
                subject.check_expiry_order(&mut rng).await?;
                subject.check_refusal().await
            }
            NoEviction => subject.check_refusal().await,
        }
    };
    let checked = checks.await;
    cluster.inspect();
    cluster.end().await;
    checked
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

impl Subject {
    async fn write(&self, keys: &[String]) -> Result<(), CacheError> {
        for key in keys {
            self.cache.set(key.clone(), vec![b'.'; VALUE_BYTES]).await?;
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Returns the percentage of these keys that the node holds, without using them.
    fn percent_kept(&self, keys: &[String]) -> u64 {
        (keys.iter().filter(|key| self.cluster.stores(0, key.as_bytes())).count() * 100 / keys.len()) as u64
    }

    fn check_full(&self) -> Checked {
        let (used, allowed) =
            (self.cache.engine().memory().used_bytes, LIMIT_BYTES * 95 / 100..=LIMIT_BYTES + 5_000);
        require_in("a full node uses its memory", "used bytes", used, allowed)
    }

    /// Keys that were read outlast those that were not, and under LFU they outlast a scan of any length.
    async fn check_used_keys_stay(&self, policy: EvictionPolicy) -> Checked {
        let (used, unused) = (names("used-", QUARTER), names("unused-", 2 * QUARTER));
        self.write(&used).await?;
        self.write(&unused).await?;
        for _ in 0..8 {
            self.cache.get_many(&used).await?;
        }
        let new = names("new-", if policy == EvictionPolicy::AllKeysLfu { 8 * QUARTER } else { 2 * QUARTER });
        self.write(&new).await?;
        require_in(PREFERS, "% of the used keys", self.percent_kept(&used), 90..=100)?;
        require_in(PREFERS, "% of the unused keys", self.percent_kept(&unused), 0..=80)?;
        require_in(PREFERS, "% of the latest keys", self.percent_kept(&new[new.len() - 3..]), 60..=100)?;
        self.check_full()
    }

    async fn check_tombstones_go_first(&self) -> Checked {
        let before = self.cache.engine().status().keys;
        for key in names("deleted-", 800) {
            self.cache.set(key.clone(), "value").await?;
            self.cache.delete(key).await?;
        }
        sleep(Duration::from_secs(1)).await;
        let percent = self.cache.engine().status().keys * 100 / before.max(1);
        require_in("tombstones do not displace values", "% of the values", percent, 75..=100)
    }

    async fn check_namespace_limit(&self) -> Checked {
        const RULE: &str = "a namespace at its limit evicts only its own keys";
        let (others, limited) = (names("other-", QUARTER / 2), names(TAGGED_PREFIX, 2 * QUARTER));
        self.write(&others).await?;
        self.write(&limited).await?;
        sleep(Duration::from_secs(1)).await;
        require_in(RULE, "% of the other keys", self.percent_kept(&others), 100..=100)?;
        require_in(RULE, "% of its keys", self.percent_kept(&limited), 15..=35)?;
        self.cache.delete_many(others.iter().chain(&limited)).await?;
        Ok(())
    }

    async fn check_expiry_order(&self, rng: &mut impl RngExt) -> Checked {
        let keys = names("expiring-", 6 * QUARTER);
        let mut order = Vec::from_iter((3_600..).zip(&keys));
        order.shuffle(rng);
        for (ttl_s, key) in order {
            self.cache.set(key.clone(), vec![b'.'; VALUE_BYTES]).ttl(Duration::from_secs(ttl_s)).await?;
        }
        require_in(PREFERS, "% of the first to expire", self.percent_kept(&keys[..QUARTER]), 0..=30)?;
        require_in(PREFERS, "% of the last to expire", self.percent_kept(&keys[3 * QUARTER..]), 90..=100)?;
        self.check_full()
    }

    /// Values without an expiry fill the node. It then refuses writes, until a delete has made room.
    async fn check_refusal(&self) -> Checked {
        const RULE: &str = "a node refuses writes exactly while it has nothing to evict";
        let keys = names("lasting-", 6 * QUARTER);
        let outcome = self.write(&keys).await;
        require(matches!(outcome, Err(CacheError::OutOfMemory)), RULE, || format!("{outcome:?}"))?;
        self.check_full()?;
        require_in(RULE, "% of the keys", self.percent_kept(&keys[..3 * QUARTER]), 100..=100)?;
        self.cache.delete_many(&keys[..QUARTER]).await?;
        Ok(self.write(&keys[..QUARTER / 2]).await?)
    }
}
