//! A sample of each asynchronous method of the Rust handles, or the reason why it has none.

use std::time::Duration;

use super::coverage::Exception;
use super::sample::{Call, Growth, Sample};

pub(super) const EXCEPTIONS: &[Exception] = &[
    Exception {
        names: &[
            "Cache::get_with",
            "Cache::get_or_compute",
            "Cache::try_get_with",
            "CacheKey::get_with",
            "CacheKey::try_get_with",
            "TypedCache::get_with",
            "TypedCache::get_or_compute",
            "TypedCache::try_get_with",
            "TypedCache::get_with_options",
            "TypedCache::try_get_with_options",
            "Cache::get_or_refresh",
            "Cache::get_many_with",
            "TypedCache::get_or_refresh",
            "TypedCache::get_or_refresh_with_options",
            "TypedCache::get_many_with",
            "TypedCache::get_many_with_options",
            "TypedCache::compute",
            "TypedCache::try_compute",
            "TypedCache::update",
            "WarmRequest",
        ],
        reason: "the closure runs at the caller, and the result is the whole value",
    },
    Exception {
        names: &[
            "Crdt::get",
            "Crdt::update",
            "Crdt::update_or_else",
            "TypedCache::get",
            "TypedCache::get_many",
            "TypedCache::get_versioned",
        ],
        reason: "the caller decodes the whole value",
    },
    Exception {
        names: &[
            "Cache::leader",
            "CacheKey::leader",
            "Guard::lost",
            "Guard::release",
            "LockRequest",
            "Register::get",
            "Register::compare_and_set",
            "Register::compare_and_delete",
        ],
        reason: "locks and registers live in the lock group, and have no owners",
    },
    Exception {
        names: &[
            "Cache::flush",
            "InvalidateRequest",
            "Changes::next",
            "Changes::next_notice",
            "Changes::recv",
            "KeyStream::try_next",
        ],
        reason: "the call names no key",
    },
    Exception {
        names: &["Cache::publish", "CacheKey::publish", "Subscription::recv"],
        reason: "channels are not keys",
    },
];

const DAY: Duration = Duration::from_secs(86_400);
const WAIT: Duration = Duration::from_secs(1);

/// Builds a sample from a method's name, its [`Growth`], the text of the [`Sample`], and the call.
macro_rules! call {
    ($method:literal, $growth:ident, $text:literal, |$cache:ident, $key:ident, $new:pat_param| $call:expr) => {
        Sample {
            text: $text,
            growth: Growth::$growth,
            call: Some(Call {
                method: $method,
                run: |$cache, $key, $new| Box::pin(async move { $call.map(|result| format!("{result:?}")) }),
            }),
        }
    };
}
pub(super) use call;

pub(super) fn samples() -> Vec<Sample> {
    [keys(), small_values(), maps(), sets(), sorted_sets(), lists(), hyperloglogs()].concat()
}

pub(super) fn keys() -> Vec<Sample> {
    vec![
        call!("Cache::get", Reply, "@string", |cache, key, _| cache.get(key).await),
        call!("Cache::get_versioned", Reply, "@string", |cache, key, _| {
            cache.get_versioned(key).await.map(|found| found.map(|found| found.value))
        }),
        call!("Cache::get_many", Reply, "@string", |cache, key, _| cache.get_many([key]).await),
        call!("Cache::delete", Nothing, "@victim", |cache, key, _| cache.delete(key).await),
        call!("Cache::delete_many", Nothing, "@victim", |cache, key, _| cache.delete_many([key]).await),
        call!("Cache::expire", Nothing, "@hash", |cache, key, _| cache.expire(key, DAY).await),
        call!("Cache::persist", Nothing, "EXPIRE @hash 90000 => @hash", |cache, key, _| {
            cache.persist(key).await
        }),
        call!("Cache::expire", Nothing, "@string", |cache, key, _| cache.expire(key, DAY).await),
        call!("Cache::persist", Nothing, "EXPIRE @string 90000 => @string", |cache, key, _| {
            cache.persist(key).await
        }),
        call!("Cache::ttl", Nothing, "@hash", |cache, key, _| cache.ttl(key).await),
        call!("SetRequest", Nothing, "@victim", |cache, key, _| cache.set(key, "v").await),
        call!("SetRequest if_absent", Nothing, "@string", |cache, key, _| {
            cache.set(key, "v").if_absent().await
        }),
        call!("SetRequest if_present", Nothing, "@victim", |cache, key, _| {
            cache.set(key, "v").if_present().await
        }),
        call!("SetManyRequest", Nothing, "@victim", |cache, key, _| cache.set_many([(key, "v")]).await),
        call!("TypedCache::delete", Nothing, "@victim", |cache, key, _| {
            cache.typed::<u8>("").delete(key).await
        }),
        call!("TypedCache::expire", Nothing, "@string", |cache, key, _| {
            cache.typed::<u8>("").expire(key, DAY).await
        }),
        call!("TypedCache::delete_many", Nothing, "@victim", |cache, key, _| {
            cache.typed::<u8>("").delete_many([key]).await
        }),
    ]
}

fn small_values() -> Vec<Sample> {
    vec![
        call!("Counter::add", Nothing, "@counter", |cache, key, _| cache.counter(key).add(1).await),
        call!("Counter::get", Nothing, "@counter", |cache, key, _| cache.counter(key).get().await),
        call!("Counter::reset", Nothing, "@counter", |cache, key, _| cache.counter(key).reset().await),
        call!("Counter::add_float", Nothing, "@float", |cache, key, _| {
            cache.counter(key).add_float(0.5).await
        }),
        call!("Counter::get_float", Nothing, "@float", |cache, key, _| cache.counter(key).get_float().await),
        call!("Values::put", Nothing, "@values", |cache, key, new| cache.values(key).put(new).await),
        call!("Values::get", Reply, "@values", |cache, key, _| cache.values(key).get().await),
    ]
}

pub(super) fn maps() -> Vec<Sample> {
    vec![
        call!("Map::put", Nothing, "@hash", |cache, key, new| cache.map(key).put(new, "v").await),
        call!("Map::get", Nothing, "@hash", |cache, key, _| cache.map(key).get("m00050").await),
        call!("Map::remove", Nothing, "HSET @hash new# v => @hash", |cache, key, new| {
            cache.map(key).remove(new).await
        }),
        call!("Map::add", Nothing, "@hash", |cache, key, _| cache.map(key).add("count", 1).await),
        call!("Map::entries", Reply, "@hash", |cache, key, _| cache.map(key).entries().await),
        call!("Map::len", Nothing, "@hash", |cache, key, _| cache.map(key).len().await),
        call!("Map::is_empty", Nothing, "@hash", |cache, key, _| cache.map(key).is_empty().await),
        call!("Map::expire", Nothing, "@hash", |cache, key, _| {
            cache.map(key).expire("m00050", Some(DAY)).await
        }),
        call!("Map::ttl", Nothing, "@hash", |cache, key, _| cache.map(key).ttl("m00050").await),
    ]
}

fn sets() -> Vec<Sample> {
    vec![
        call!("SetOf::insert", Nothing, "@set", |cache, key, new| cache.set_of(key).insert(new).await),
        call!("SetOf::remove", Nothing, "SADD @set new# => @set", |cache, key, new| {
            cache.set_of(key).remove(new).await
        }),
        call!("SetOf::contains", Nothing, "@set", |cache, key, _| cache.set_of(key).contains("m00050").await),
        call!("SetOf::len", Nothing, "@set", |cache, key, _| cache.set_of(key).len().await),
        call!("SetOf::is_empty", Nothing, "@set", |cache, key, _| cache.set_of(key).is_empty().await),
        call!("SetOf::members", Reply, "@set", |cache, key, _| cache.set_of(key).members().await),
    ]
}

fn sorted_sets() -> Vec<Sample> {
    vec![
        call!("SortedSet::put", Nothing, "@zset", |cache, key, new| {
            cache.sorted_set(key).put(new, 70_000.0).await
        }),
        call!("SortedSet::add", Nothing, "@zset", |cache, key, new| {
            cache.sorted_set(key).add(new, 70_000.0).await
        }),
        call!("SortedSet::score", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).score("m00050").await
        }),
        call!("SortedSet::remove", Nothing, "ZADD @zset 70000 new# => @zset", |cache, key, new| {
            cache.sorted_set(key).remove(new).await
        }),
        call!("SortedSet::range_by_rank", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).range_by_rank(0..=2).await
        }),
        call!("SortedSet::range_by_score", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).range_by_score(50.0..=52.0).await
        }),
        call!("SortedSet::rev_range_by_rank", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).rev_range_by_rank(0..=2).await
        }),
        call!("SortedSet::rev_range_by_score", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).rev_range_by_score(50.0..=52.0).await
        }),
        call!("SortedSet::rank", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).rank("m00050").await
        }),
        call!("SortedSet::rev_rank", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).rev_rank("m00050").await
        }),
        call!("SortedSet::len", Nothing, "@zset", |cache, key, _| cache.sorted_set(key).len().await),
        call!("SortedSet::is_empty", Nothing, "@zset", |cache, key, _| {
            cache.sorted_set(key).is_empty().await
        }),
    ]
}

fn lists() -> Vec<Sample> {
    vec![
        call!("List::push_front", Nothing, "@list", |cache, key, new| cache.list(key).push_front(new).await),
        call!("List::push_back", Nothing, "@list", |cache, key, new| cache.list(key).push_back(new).await),
        call!("List::pop_front", Nothing, "@list", |cache, key, _| cache.list(key).pop_front().await),
        call!("List::pop_back", Nothing, "@list", |cache, key, _| cache.list(key).pop_back().await),
        call!("List::pop_front_timeout", Nothing, "@list", |cache, key, _| {
            cache.list(key).pop_front_timeout(WAIT).await
        }),
        call!("List::pop_back_timeout", Nothing, "@list", |cache, key, _| {
            cache.list(key).pop_back_timeout(WAIT).await
        }),
        call!("List::move_to", Nothing, "@list", |cache, key, _| {
            cache.list(key.clone()).move_to(key + ":taken").await
        }),
        call!("List::move_to_timeout", Nothing, "@list", |cache, key, _| {
            cache.list(key.clone()).move_to_timeout(key + ":taken", WAIT).await
        }),
        call!("List::remove", Nothing, "LPUSH @list new# => @list", |cache, key, new| {
            cache.list(key).remove(new).await
        }),
        call!("List::remove_all", Nothing, "LPUSH @list new# => @list", |cache, key, new| {
            cache.list(key).remove_all(new).await
        }),
        call!("List::trim", Nothing, "@list", |cache, key, _| cache.list(key).trim(1..).await),
        call!("List::len", Nothing, "@list", |cache, key, _| cache.list(key).len().await),
        call!("List::is_empty", Nothing, "@list", |cache, key, _| cache.list(key).is_empty().await),
        call!("List::range", Nothing, "@list", |cache, key, _| cache.list(key).range(0..2).await),
    ]
}

fn hyperloglogs() -> Vec<Sample> {
    vec![
        call!("HyperLogLog::add", Nothing, "@hll", |cache, key, new| cache.hyperloglog(key).add([new]).await),
        call!("HyperLogLog::count", Nothing, "@hll", |cache, key, _| cache.hyperloglog(key).count().await),
        call!("HyperLogLog::merge", Registers, "@hll", |cache, key, new| {
            cache.hyperloglog(format!("{key}:{new}")).merge([key]).await
        }),
    ]
}
