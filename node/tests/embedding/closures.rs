//! Tests that a closure that panics, hangs or is cancelled leaves its key usable for other callers.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rumour::cache::Op;
use rumour::crdts::GSet;
use rumour::{Bytes, Cache, NamespaceSettings, Node};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::shared::PATIENCE;
use crate::shared::embedded;

const LOAD_WITHIN: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Panic,
    Hang,
    /// The closure hangs, and its caller's future is dropped.
    Cancel,
}

/// The body of a closure, which reports that it has been called.
#[derive(Clone)]
struct Body {
    fault: Option<Fault>,
    called: mpsc::UnboundedSender<()>,
}

impl Body {
    fn begin(&self) {
        let _ = self.called.send(());
        assert_ne!(self.fault, Some(Fault::Panic), "the closure is broken");
    }

    async fn run(self) -> Result<String, Infallible> {
        self.begin();
        if self.fault.is_some() {
            pending::<()>().await;
        }
        Ok("value".to_owned())
    }
}

/// A call with a closure, which returns whether it has succeeded.
type Call = fn(Cache, String, Body) -> BoxFuture<'static, bool>;

const LOADS: &[Call] = &[
    |cache, key, body| async move { cache.get_with(key, || body.run()).await.is_ok() }.boxed(),
    |cache, key, body| async move { cache.try_get_with(key, || body.run()).await.is_ok() }.boxed(),
    |cache, key, body| {
        async move { cache.get_or_compute(key, || body.run().map(Result::ok)).await.is_ok() }.boxed()
    },
    |cache, key, body| async move { cache.get_or_refresh(key, || body.run()).await.is_ok() }.boxed(),
    |cache, key, body| {
        async move { cache.warm([key], move |_: Bytes| body.run()).await.error.is_none() }.boxed()
    },
    |cache, key, body| {
        let load = move |keys: Vec<String>| {
            body.clone().run().map(|value| value.map(|value| keys.into_iter().zip([value])))
        };
        async move { cache.get_many_with([key], load).await.is_ok() }.boxed()
    },
    |cache, key, body| {
        async move {
            cache.typed::<String>("").get_with(key, || body.run().map(|value| value.map(Some))).await.is_ok()
        }
        .boxed()
    },
];

const COMPUTE: Call = |cache, key, body| {
    let decide = move |_| body.clone().run().map(|Ok(value)| Op::Put(value));
    async move { cache.typed::<String>("").compute(key, decide).await.is_ok() }.boxed()
};

/// Calls whose closures cannot wait.
const UPDATES: &[Call] = &[
    |cache, key, body| {
        async move { cache.typed::<()>("").update(key, None, |_| body.begin()).await.is_ok() }.boxed()
    },
    |cache, key, body| {
        async move { cache.crdt::<GSet<u8>>(key).update(|_, _| body.begin()).await.is_ok() }.boxed()
    },
];

/// Makes a call with a fault at the first node, and then expects the same call to succeed at each node.
async fn check(nodes: &[Node], key: String, call: Call, fault: Fault) {
    let (called, mut calls) = mpsc::unbounded_channel();
    let broken = tokio::spawn(call(
        nodes[0].cache(),
        key.clone(),
        Body { fault: Some(fault), called: called.clone() },
    ));
    calls.recv().await.unwrap();
    if fault == Fault::Cancel {
        broken.abort();
    }
    let has_succeeded = timeout(PATIENCE, broken).await.unwrap().unwrap_or(false);
    assert!(!has_succeeded, "{key}");

    for node in nodes {
        let retry = async {
            // The load of `get_or_refresh` outlives its cancelled caller, and fails those who share it.
            while !call(node.cache(), key.clone(), Body { fault: None, called: called.clone() }).await {
                assert_eq!(fault, Fault::Cancel, "{key}");
            }
        };
        assert!(timeout(PATIENCE, retry).await.is_ok(), "{key} is blocked");
    }
}

#[tokio::test]
async fn key_is_usable_after_a_closure_has_panicked_hung_or_been_cancelled() {
    let loading = || NamespaceSettings::new("loads", "load:").load_within(LOAD_WITHIN);
    let nodes = embedded::cluster(2, || Node::builder().namespace(loading())).await;
    for (index, load) in LOADS.iter().enumerate() {
        for fault in [Fault::Panic, Fault::Hang, Fault::Cancel] {
            check(&nodes, format!("load:{index}:{fault:?}"), *load, fault).await;
        }
    }
    // The simulator tests a `compute` that hangs, because other callers wait 30 s for it.
    for fault in [Fault::Panic, Fault::Cancel] {
        check(&nodes, format!("compute:{fault:?}"), COMPUTE, fault).await;
    }
    for (index, update) in UPDATES.iter().enumerate() {
        check(&nodes, format!("update:{index}"), *update, Fault::Panic).await;
    }
}
