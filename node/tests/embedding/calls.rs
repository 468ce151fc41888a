//! Calls that run at an owner or at the primary of their key.

use std::time::Duration;

use futures_util::future::join_all;
use rumour::internals::Access;
use rumour::{Cache, Consistency, NamespaceSettings, Node, Route, Ttl};

use super::cluster;

/// Returns a hash tag whose keys the node owns, or does not own.
fn tag(node: &Node, name: &str, is_owned: bool) -> String {
    let mut tags = (0..1000).map(|number| format!("{{{name}{number}}}"));
    tags.find(|tag| node.engine().lacks(tag.as_bytes(), Access::Read) != is_owned).unwrap()
}

/// Makes every kind of call on keys with this tag. Returns the results, and the lookups that the caller counted.
async fn transcript(cache: &Cache, tag: &str) -> Vec<String> {
    let mut lines = Vec::new();
    macro_rules! record {
        ($($call:expr),*) => {
            $(lines.push(format!("{}: {:?}", stringify!($call), Box::pin($call.into_future()).await));)*
        };
    }
    let key = |name: &str| format!("{tag}{name}");
    let hour = Duration::from_secs(3600);
    let before = cache.namespace(tag).stats();

    let text = key("text");
    let write = |value: &'static str| cache.key(&text).set(value);
    record!(write("a").if_present(), write("b").if_absent(), write("c").if_absent(), cache.get(&text));
    record!(write("d"), cache.ttl(&text), cache.expire(&text, hour));
    assert!(matches!(cache.ttl(&text).await, Ok(Ttl::At(_))));
    record!(cache.persist(&text), cache.ttl(key("none")), cache.expire(key("none"), hour));
    record!(cache.key(&text).counter().add(1), cache.key(&text).counter().add_float(1.0));
    record!(cache.key(&text).map().get("f"), cache.key(&text).set_of().insert("m"));
    record!(cache.key(&text).list().len(), cache.key(&text).hyperloglog().count());

    let counter = cache.counter(key("counter"));
    record!(counter.get(), counter.add(2), counter.add(i64::MAX), counter.add_float(0.5));
    record!(counter.get_float(), counter.reset(), counter.get());
    let map = cache.map(key("map"));
    record!(map.len(), map.put("f", "v"), map.add("f", 1), map.add("n", 2), map.get("n"), map.ttl("n"));
    record!(map.expire("n", Some(hour)), map.remove("n"), map.ttl("n"), map.entries(), map.len());
    let set = cache.set_of(key("set"));
    record!(set.insert("m"), set.insert("m"), set.contains("m"), set.members(), set.len(), set.remove("m"));
    let sorted = cache.sorted_set(key("sorted"));
    record!(sorted.put("a", 1.0), sorted.add("b", 2.0), sorted.add("b", f64::INFINITY), sorted.score("b"));
    record!(sorted.range_by_rank(0..=0), sorted.range_by_score(2.0..=3.0), sorted.remove("a"), sorted.len());
    let values = cache.values(key("values"));
    record!(values.get(), values.put("v"), values.get());
    let list = cache.list(key("list"));
    record!(list.push_back("a"), list.push_back("b"), list.range(1..), list.len());
    let day = cache.hyperloglog(key("day"));
    let week = cache.hyperloglog(key("week"));
    record!(day.add((0..9000_u32).map(u32::to_le_bytes)), day.count(), week.add(["ada"]));
    record!(week.merge([key("day"), key("none")]), week.count());

    let batch = ["x", "none", "map", "y"].map(key);
    record!(cache.set_many([(key("x"), "1"), (key("y"), "2"), (key("x"), "3")]), cache.get_many(&batch));
    record!(cache.delete_many(&batch), cache.delete(&text), cache.delete(&text));

    let after = cache.namespace(tag).stats();
    lines.push(format!(
        "{} lookups, {} misses",
        after.lookups - before.lookups,
        after.misses - before.misses
    ));
    lines
}

#[tokio::test]
async fn forwarded_and_routed_calls_return_what_an_owner_returns() {
    let nodes = cluster(3, 2, |node| node.route(Route::All)).await;
    let node = &nodes[0];
    let expected = transcript(&node.cache(), &tag(node, "owner", true)).await;
    let quorum = node.cache().with(Consistency::Quorum);
    for (name, cache) in [("one", node.cache()), ("quorum", quorum), ("routed", node.cache().routed())] {
        let lines = transcript(&cache, &tag(node, name, false)).await;
        for (line, expected) in lines.iter().zip(&expected) {
            assert_eq!(line, expected, "{name}");
        }
    }
}

#[tokio::test]
async fn if_absent_has_one_winner_under_route_all() {
    let nodes = cluster(3, 2, |node| node.route(Route::All)).await;
    for race in 0..50 {
        let attempt = async |node: &Node| node.cache().set(format!("race{race}"), "won").if_absent().await;
        let results = join_all(nodes.iter().map(attempt)).await;
        assert_eq!(results.into_iter().map(Result::unwrap).filter(|won| *won).count(), 1, "race {race}");
    }
}

#[tokio::test]
async fn routed_handle_follows_the_route_of_the_namespace() {
    let tickets = || NamespaceSettings::new("tickets", "ticket:").route(Route::Decisions);
    let nodes = cluster(3, 2, |node| node.namespace(tickets())).await;
    let draw = async |node: &Node| node.cache().routed().counter("ticket:next").add(1).await.unwrap();
    let mut drawn = join_all(nodes.iter().cycle().take(30).map(draw)).await;
    drawn.sort_unstable();
    assert_eq!(drawn, Vec::from_iter(1..=30));
}
