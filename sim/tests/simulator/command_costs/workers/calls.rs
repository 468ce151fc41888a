//! A sample of every method. Those whose cost is measured come from [`calls`](crate::command_costs::calls).

use std::convert::Infallible;
use std::time::Duration;

use rumour::crdts::{CmRDT, GCounter};

use rumour::cache::{Changes, Op};
use rumour::{Cache, CacheError, LockError, TypedCache};
use tokio::time::{sleep, timeout};

use crate::command_costs::calls::{self as measured, call};
use crate::command_costs::sample::{Call, Growth, Sample};

const DAY: Duration = Duration::from_secs(86_400);
const SECOND: Duration = Duration::from_secs(1);
/// The time for which a call waits for a lock. The first one starts the lock group.
const LOCK_WAIT: Duration = Duration::from_secs(30);

/// Like [`call`], for calls whose whole result is printed, whatever the type of their errors.
macro_rules! shown {
    ($method:literal, $text:literal, |$cache:ident, $key:ident| $call:expr) => {
        call!($method, Nothing, $text, |$cache, $key, _| Ok::<_, CacheError>($call))
    };
}

pub(super) fn samples() -> Vec<Sample> {
    [measured::samples(), loads(), typed_loads(), typed_values(), locks(), without_keys()].concat()
}

async fn text() -> Result<Option<&'static str>, Infallible> {
    Ok(Some("loaded"))
}

async fn number() -> Result<Option<u8>, Infallible> {
    Ok(Some(5))
}

fn numbers(cache: &Cache) -> TypedCache<u8> {
    cache.typed("")
}

/// Returns a handle for numbers, after it has stored one under `key`.
async fn with_number(cache: &Cache, key: &str) -> TypedCache<u8> {
    let numbers = numbers(cache);
    // The result of the sample shows a failure.
    if let Ok(request) = numbers.set(key, &1) {
        let _ = request.await;
    }
    numbers
}

fn loads() -> Vec<Sample> {
    vec![
        shown!("Cache::get_with", "@victim", |cache, key| cache.get_with(key, text).await),
        shown!("Cache::try_get_with", "@victim", |cache, key| cache.try_get_with(key, text).await),
        shown!("Cache::get_or_refresh", "@victim", |cache, key| cache.get_or_refresh(key, text).await),
        shown!("Cache::get_or_compute", "@victim", |cache, key| {
            cache.get_or_compute(key, async || "loaded").await
        }),
        shown!("Cache::get_many_with", "@victim", |cache, key| {
            let load =
                async |keys: Vec<String>| Ok::<_, Infallible>(keys.into_iter().map(|key| (key, "loaded")));
            cache.get_many_with([key], load).await
        }),
        shown!("CacheKey::get_with", "@victim", |cache, key| cache.key(key).get_with(text).await),
        shown!("CacheKey::try_get_with", "@victim", |cache, key| cache.key(key).try_get_with(text).await),
        shown!("WarmRequest", "@victim", |cache, key| cache.warm([key], |_| text()).await),
    ]
}

fn typed_loads() -> Vec<Sample> {
    vec![
        shown!("TypedCache::get_with", "@typed", |cache, key| numbers(&cache).get_with(key, number).await),
        shown!("TypedCache::try_get_with", "@typed", |cache, key| {
            with_number(&cache, &key).await.try_get_with(key, number).await
        }),
        shown!("TypedCache::get_or_compute", "@victim", |cache, key| {
            numbers(&cache).get_or_compute(key, async || 5).await
        }),
        shown!("TypedCache::get_with_options", "@typed", |cache, key| {
            numbers(&cache).get_with_options(key, number, |loaded, _| loaded.ttl(DAY)).await
        }),
        shown!("TypedCache::try_get_with_options", "@typed", |cache, key| {
            numbers(&cache).try_get_with_options(key, number, |loaded, _| loaded.unkept()).await
        }),
        shown!("TypedCache::get_or_refresh", "@typed", |cache, key| {
            numbers(&cache).get_or_refresh(key, number).await
        }),
        shown!("TypedCache::get_or_refresh_with_options", "@typed", |cache, key| {
            numbers(&cache).get_or_refresh_with_options(key, number, |loaded, _| loaded.ttl(DAY)).await
        }),
        shown!("TypedCache::get_many_with", "@typed", |cache, key| {
            numbers(&cache).get_many_with([key], number_for_each).await
        }),
        shown!("TypedCache::get_many_with_options", "@typed", |cache, key| {
            numbers(&cache).get_many_with_options([key], number_for_each, |loaded, _| loaded.ttl(DAY)).await
        }),
    ]
}

async fn number_for_each(keys: Vec<String>) -> Result<Vec<(String, u8)>, Infallible> {
    Ok(keys.into_iter().map(|key| (key, 5)).collect())
}

fn typed_values() -> Vec<Sample> {
    vec![
        shown!("TypedCache::get", "@typed", |cache, key| with_number(&cache, &key).await.get(key).await),
        shown!("TypedCache::get_many", "@typed", |cache, key| {
            with_number(&cache, &key).await.get_many([key]).await
        }),
        shown!("TypedCache::get_versioned", "@typed", |cache, key| {
            let found = with_number(&cache, &key).await.get_versioned(key).await;
            found.map(|found| found.map(|found| found.value))
        }),
        shown!("TypedCache::update", "@typed", |cache, key| {
            with_number(&cache, &key).await.update(key, DAY, |old| old.unwrap_or(0) + 1).await
        }),
        shown!("TypedCache::compute", "@typed", |cache, key| {
            with_number(&cache, &key).await.compute(key, async |_| Op::Remove).await
        }),
        shown!("TypedCache::try_compute", "@typed", |cache, key| {
            with_number(&cache, &key).await.try_compute(key, async |_| Ok::<_, CacheError>(Op::Put(2))).await
        }),
        shown!("Crdt::get", "@victim", |cache, key| cache.crdt::<GCounter<u64>>(key).get().await),
        shown!("Crdt::update", "@crdt", |cache, key| {
            let counter = cache.crdt::<GCounter<u64>>(&key);
            (counter.update(count).await, counter.update(count).await, cache.delete(&key).await)
        }),
        shown!("Crdt::update_or_else", "@crdt", |cache, key| {
            (cache.crdt(&key).update_or_else(GCounter::new, count).await, cache.delete(&key).await)
        }),
    ]
}

/// The stored value names the actor, so the samples delete it.
fn count(counter: &mut GCounter<u64>, actor: u64) -> String {
    counter.apply(counter.inc(actor));
    counter.read().to_string()
}

fn locks() -> Vec<Sample> {
    vec![
        shown!("LockRequest", "@lock", |cache, key| {
            let guard = cache.lock(key.clone()).lease(SECOND).wait(LOCK_WAIT).await;
            (guard.is_ok(), cache.lock(key).lease(SECOND).wait(Duration::ZERO).await.map(drop))
        }),
        shown!("Guard::release", "@lock", |cache, key| {
            cache.lock(key).lease(SECOND).wait(LOCK_WAIT).await.unwrap().release().await
        }),
        shown!("Guard::lost", "@lock", |cache, key| {
            let guard = cache.lock(key).lease(SECOND).wait(LOCK_WAIT).await.unwrap();
            timeout(2 * SECOND, guard.lost()).await
        }),
        shown!("Cache::leader", "@election", |cache, key| {
            let _guard = cache.elect(key.clone(), "info").lease(SECOND).wait(LOCK_WAIT).await.unwrap();
            cache.leader(key).await.map(|leader| leader.map(|leader| leader.info))
        }),
        shown!("CacheKey::leader", "@election", |cache, key| cache.key(key).leader().await),
        shown!("Register::get", "@register", |cache, key| {
            cache.register(key).get().await.map(|found| found.value)
        }),
        shown!("Register::compare_and_set", "@register", |cache, key| set_twice(&cache, key).await),
        shown!("Register::compare_and_delete", "@register", |cache, key| set_and_delete(&cache, key).await),
    ]
}

/// Returns whether each of two writes with the same version has succeeded.
async fn set_twice(cache: &Cache, key: String) -> Result<[bool; 2], LockError> {
    let register = cache.register(key);
    let version = register.get().await?.version;
    let first = register.compare_and_set(version, "first").await?;
    let second = register.compare_and_set(version, "second").await?;
    Ok([first.is_some(), second.is_some()])
}

async fn set_and_delete(cache: &Cache, key: String) -> Result<bool, LockError> {
    set_twice(cache, key.clone()).await?;
    let register = cache.register(key);
    let version = register.get().await?.version;
    Ok(register.compare_and_delete(version).await?.is_some())
}

fn without_keys() -> Vec<Sample> {
    vec![
        shown!("Cache::flush", "@victim", |cache, _key| cache.flush().await),
        shown!("InvalidateRequest", "@victim", |cache, key| cache.invalidate_prefix(key).await),
        shown!("KeyStream::try_next", "@victim", |cache, key| cache.keys(key).try_next().await),
        shown!("Cache::publish", "news", |cache, channel| cache.publish(channel, "v").await),
        shown!("CacheKey::publish", "news", |cache, channel| cache.key(channel).publish("v").await),
        shown!("Subscription::recv", "news", |cache, channel| {
            let mut subscription = cache.subscribe([&channel]);
            (cache.publish(channel, "v").await, timeout(SECOND, subscription.recv()).await)
        }),
        shown!("Changes::next", "@victim", |cache, key| {
            let mut changes = follow_changes(&cache, &key).await;
            (cache.set(key, "v").await, timeout(SECOND, changes.next()).await)
        }),
        shown!("Changes::recv", "@victim", |cache, key| {
            let mut changes = follow_changes(&cache, &key).await;
            let written = cache.set(key, "v").await;
            (written, timeout(SECOND, changes.recv()).await.map(|notice| notice.map(|notice| notice.change)))
        }),
        shown!("Changes::next_notice", "@victim", |cache, key| {
            let mut changes = follow_changes(&cache, &key).await;
            let deleted = cache.delete(key).await;
            let notice = timeout(SECOND, changes.next_notice()).await;
            (deleted, notice.map(|notice| (notice.change, notice.cause)))
        }),
    ]
}

/// Returns the changes of a key from now on. A node that has to ask the owners for them begins with `Everything`.
async fn follow_changes(cache: &Cache, key: &str) -> Changes {
    let mut changes = cache.changes(key.to_owned());
    sleep(3 * SECOND).await;
    while timeout(Duration::ZERO, changes.next()).await.is_ok() {}
    changes
}
