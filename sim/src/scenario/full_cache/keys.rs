//! Strings, counters and hashes whose old, new and partial states can be told apart.

use super::*;

/// The number of fields in an old hash, and the value of an old counter.
const PARTS: i64 = 11;
/// The amount that [`Key::extend`] adds to a counter.
const EXTENSION: i64 = 100;
/// The value of a counter that was deleted and rewritten.
const NEW_COUNT: i64 = 5_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    String,
    Counter,
    Hash,
}

#[derive(Debug, Clone)]
pub(super) struct Key {
    pub(super) name: String,
    shape: Shape,
}

/// The state that a read returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    Miss,
    /// The result of [`Key::write_old`].
    Old,
    /// The old state with one [extension](Key::extend).
    Extended,
    /// An extension without the old state.
    ExtensionOnly,
    /// The result of [`Key::write_new`].
    New,
    /// Any other mixture.
    Other,
}

/// Returns `count` keys, cycling through the shapes.
pub(super) fn keys(count: usize) -> Vec<Key> {
    let key = |(number, shape)| match shape {
        Shape::String => Key { name: format!("string-{number}"), shape },
        Shape::Counter => Key { name: format!("+counter-{number}"), shape },
        Shape::Hash => Key { name: format!("+hash-{number}"), shape },
    };
    (0..count).zip([Shape::String, Shape::Counter, Shape::Hash].into_iter().cycle()).map(key).collect()
}

/// Writes the old state of each key in turn.
pub(super) async fn write_old(cache: &Cache, keys: &[Key]) -> Result<(), CacheError> {
    for key in keys {
        key.write_old(cache).await?;
    }
    Ok(())
}

/// Writes the new state of each key in turn.
pub(super) async fn write_new(cache: &Cache, keys: &[Key]) -> Result<(), CacheError> {
    for key in keys {
        key.write_new(cache).await?;
    }
    Ok(())
}

/// Extends each key in turn.
pub(super) async fn extend(cache: &Cache, keys: &[Key]) -> Result<(), CacheError> {
    for key in keys {
        key.extend(cache).await?;
    }
    Ok(())
}

pub(super) fn names(keys: &[Key]) -> Vec<String> {
    keys.iter().map(|key| key.name.clone()).collect()
}

impl Key {
    pub(super) fn is_string(&self) -> bool {
        self.shape == Shape::String
    }

    async fn write_old(&self, cache: &Cache) -> Result<(), CacheError> {
        match self.shape {
            Shape::String => cache.set(self.name.clone(), "old").await.map(drop),
            Shape::Counter => cache.counter(self.name.clone()).add(PARTS).await.map(drop),
            Shape::Hash => {
                for field in 0..PARTS {
                    cache.map(self.name.clone()).put(field.to_string(), "old").await?;
                }
                Ok(())
            }
        }
    }

    /// Deletes the key and writes it again.
    async fn write_new(&self, cache: &Cache) -> Result<(), CacheError> {
        cache.delete(&self.name).await?;
        match self.shape {
            Shape::String => cache.set(self.name.clone(), "new").await.map(drop),
            Shape::Counter => cache.counter(self.name.clone()).add(NEW_COUNT).await.map(drop),
            Shape::Hash => cache.map(self.name.clone()).put("new", "new").await.map(drop),
        }
    }

    /// Makes a change that depends on the current state. A string is replaced only if it exists.
    async fn extend(&self, cache: &Cache) -> Result<(), CacheError> {
        match self.shape {
            Shape::String => cache.set(self.name.clone(), "extended").if_present().await.map(drop),
            Shape::Counter => cache.counter(self.name.clone()).add(EXTENSION).await.map(drop),
            Shape::Hash => cache.map(self.name.clone()).put("extension", "extended").await.map(drop),
        }
    }

    /// Extends a node's own copy of a counter or hash, which must be pinned. [`Cache`] would forward the call to an owner.
    pub(super) fn extend_copy(&self, engine: &Engine) -> Result<(), CacheError> {
        engine.write(self.name.as_bytes(), |key| {
            if self.shape == Shape::Counter {
                key.add(EXTENSION).map(drop)
            } else {
                key.map().map(|mut fields| fields.put(b"extension", "extended".into(), None))
            }
        })?
    }

    pub(super) async fn read(&self, cache: &Cache) -> Result<Shown, CacheError> {
        Ok(match self.shape {
            Shape::String => match cache.get(&self.name).await?.as_deref() {
                None => Shown::Miss,
                Some(b"old") => Shown::Old,
                Some(b"extended") => Shown::Extended,
                Some(b"new") => Shown::New,
                Some(_) => Shown::Other,
            },
            Shape::Counter => match cache.counter(self.name.clone()).get().await? {
                0 => Shown::Miss,
                PARTS => Shown::Old,
                EXTENSION => Shown::ExtensionOnly,
                NEW_COUNT => Shown::New,
                total if total == PARTS + EXTENSION => Shown::Extended,
                _ => Shown::Other,
            },
            Shape::Hash => {
                let fields = cache.map(self.name.clone()).entries().await?;
                let count = |wanted: &str| fields.iter().filter(|(_, value)| value == wanted).count() as i64;
                match (count("old"), count("extended"), count("new")) {
                    (0, 0, 0) => Shown::Miss,
                    (PARTS, 0, 0) => Shown::Old,
                    (PARTS, 1, 0) => Shown::Extended,
                    (0, 1, 0) => Shown::ExtensionOnly,
                    (0, 0, 1) => Shown::New,
                    _ => Shown::Other,
                }
            }
        })
    }
}

/// Reads all keys concurrently and reports a violation of `rule` if one is in a state that is not `allowed`.
/// Returns the number of failed reads.
pub(super) async fn expect(
    cluster: &Cluster,
    cache: &Cache,
    keys: &[Key],
    allowed: &[Shown],
    rule: &str,
) -> usize {
    let reads = join_all(keys.iter().map(|key| key.read(cache))).await;
    let shown = keys.iter().zip(&reads).filter_map(|(key, read)| Some((&key.name, *read.as_ref().ok()?)));
    let wrong: Vec<_> = shown.filter(|(_, shown)| !allowed.contains(shown)).collect();
    ensure!(cluster, wrong.is_empty(), rule, "{} shows {wrong:?}", cache.engine().node());
    reads.iter().filter(|read| read.is_err()).count()
}

/// Like [`expect`], at every running node. No read may fail.
pub(super) async fn expect_everywhere(cluster: &Cluster, keys: &[Key], allowed: &[Shown], rule: &str) {
    for cache in cluster.caches() {
        let failed = expect(cluster, &cache, keys, allowed, rule).await;
        let rule = "a read at One never fails";
        ensure!(cluster, failed == 0, rule, "{failed} failed at {}", cache.engine().node());
    }
}
