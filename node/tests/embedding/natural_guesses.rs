//! Calls that a new user is likely to try.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use rumour::cache::{Computed, Op};
use rumour::{Event, Node, Ttl};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn typed_handle_expires_routes_and_deletes() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let counts = cache.typed::<u32>("count:").routed();
    counts.set_many([("a", &1), ("b", &2), ("c", &3)]).unwrap().await.unwrap();

    assert_eq!(counts.expire("a", HOUR).await, Ok(true));
    assert!(matches!(cache.ttl("count:a").await, Ok(Ttl::At(_))));
    assert_eq!(counts.delete("a").await, Ok(true));
    assert_eq!(counts.delete_many(["a", "b"]).await, Ok(1));
    assert_eq!(cache.delete_many(["count:b", "count:c"]).await, Ok(1));
}

#[tokio::test]
async fn closure_of_an_update_may_own_an_arc_and_fail() {
    let node = Node::local().await.unwrap();
    let counts = node.cache().typed::<u32>("");
    let add = |text: &str| {
        let text = Arc::<str>::from(text);
        move |count: Option<u32>| {
            let text = text.clone();
            async move { Ok::<_, Box<dyn Error>>(Op::Put(count.unwrap_or(0) + text.parse::<u32>()?)) }
        }
    };

    assert_eq!(counts.try_compute("k", add("2")).await.unwrap(), Computed::Stored(2));
    assert!(counts.try_compute("k", add("two")).await.is_err());
    assert_eq!(counts.try_compute("k", add("3")).await.unwrap(), Computed::Stored(5));
}

#[tokio::test]
async fn readers_of_changes_and_events_learn_that_a_shared_node_has_left() {
    let node = Arc::new(Node::local().await.unwrap());
    let mut changes = node.cache().changes("");
    let events = node.events();
    node.cache().set("k", "v").await.unwrap();
    assert!(changes.recv().await.is_some());

    Arc::into_inner(node).unwrap().leave().await.unwrap();

    assert_eq!(changes.recv().await, None);
    drop(changes);
    let events: Vec<Event> = events.collect().await;
    assert!(!events.iter().any(|event| matches!(event, Event::Lagged { .. })));
}
