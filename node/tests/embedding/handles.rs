//! The forms in which services pass keys and loaders, and what handles print.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::rc::Rc;

use rumour::{Bytes, Cache, CacheError, ClusterKey, Node, NodeBuilder, TypedCache};

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[tokio::test]
async fn every_operation_takes_a_borrowed_key() -> Outcome {
    let node = Node::local().await?;
    let (cache, name) = (node.cache(), String::from("job"));
    let id: &str = &name;
    assert_eq!(
        cache.key(id).get_with(async || "1".parse::<u8>().map(|_| "a")).await?,
        Some(Bytes::from("a"))
    );
    assert_eq!(cache.get_or_compute(id, async || "b").await?, Some("a".into()));
    assert!(cache.key(id).set("1").await?);
    assert_eq!(cache.key(id).counter().add(1).await?, 2);
    cache.invalidate_prefix(cache.key(id)).await?;
    assert_eq!(cache.get(id).await?, None);

    let guard = cache.key(&name).lock().await?;
    assert_eq!(guard.fence_of(id), Some(guard.fence()));
    guard.release().await?;
    Ok(cache.lock_all([cache.key(id)]).await?.release().await?)
}

#[tokio::test]
async fn typed_keys_may_be_integers() -> Outcome {
    let node = Node::local().await?;
    let names: TypedCache<String, _, u64> = node.cache().typed("name:").keyed_by();
    let (ada, ids) = ("ada".to_owned(), vec![1, 2]);
    names.set_many([(1, &ada)])?.await?;
    assert_eq!(names.get_or_compute(2, async || "bob".to_owned()).await?.as_deref(), Some("bob"));
    assert_eq!(names.get_many(&ids).await?[0], Some(ada.clone()));
    assert_eq!(node.cache().typed("name:").get("1").await?, Some(ada));
    assert!(names.delete(1).await?);
    Ok(())
}

/// Services wrote these for 0.3.0, so they must compile as they are.
#[tokio::test]
async fn released_generic_callers_compile() -> Outcome {
    async fn untyped(cache: &Cache, key: impl Into<Bytes> + Clone) -> Outcome {
        let _guard = cache.lock(key.clone()).await?;
        cache.get_with::<_, _, String>(key, async || Ok("v")).await?;
        Ok(())
    }

    /// A value that is not `Send`.
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Local(u8, PhantomData<Rc<()>>);

    fn typed(
        values: &TypedCache<Local>,
        key: impl AsRef<[u8]> + Send,
    ) -> impl Future<Output = Result<Option<Local>, CacheError>> + Send {
        values.get_with::<_, Local, String>(key, || async { Ok(Local::default()) })
    }

    let node = Node::local().await?;
    untyped(&node.cache(), "a").await?;
    assert!(typed(&node.cache().typed("local:"), b"a").await?.is_some());
    Ok(())
}

#[tokio::test]
async fn handles_print_neither_the_cluster_key_nor_values() -> Outcome {
    let key = ClusterKey::generate()?;
    let node = NodeBuilder::local().name("printed").cluster_key(key.clone()).start().await?;
    let cache = node.cache();
    let handles: &[&dyn Debug] = &[
        &node,
        &cache,
        &cache.typed::<u8>("k"),
        &cache.key("k"),
        &cache.counter("k"),
        &cache.map("k"),
        &cache.set_of("k"),
        &cache.sorted_set("k"),
        &cache.hyperloglog("k"),
        &cache.list("k"),
        &cache.values("k"),
        &cache.set("k", "secret"),
        &cache.set_many([("k", "secret")]),
        &cache.invalidate_tag("k"),
        &cache.warm(["k"], async |_| Ok::<_, String>("secret")),
    ];
    let printed = format!("{handles:?}");
    assert!(printed.contains("printed"), "{printed}");
    assert!(!printed.contains("secret") && !printed.contains(&key.to_string()), "{printed}");
    Ok(())
}
