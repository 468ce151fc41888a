//! A typed cache returns what it was given, or refuses it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::num::{f32 as single, f64 as double};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use rumour::codec::{Bincode, Compression, Decode, Encode};
use rumour::values::VALUE_BYTES_LIMIT;
use rumour::{CacheError, NamespaceSettings, Node, TypedCache};
use serde::{Deserialize, Serialize};
use tokio::sync::Barrier;
use tokio::time::timeout;

use super::{PATIENCE, cluster};

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Value {
    Nothing,
    Integers(i8, i64, u64, i128, u128),
    Floats { single: f32, double: f64 },
    Text(String, char),
    Optional(Option<Box<Value>>),
    List(Vec<Value>),
    ByName(BTreeMap<String, Value>),
    ByNumber(BTreeMap<i64, Value>),
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![Just("null".to_owned()), vec(any::<char>(), 0..20).prop_map(String::from_iter)]
}

fn value() -> impl Strategy<Value = Value> {
    let singles = single::POSITIVE | single::NEGATIVE | single::NORMAL | single::SUBNORMAL | single::ZERO;
    let doubles = double::POSITIVE | double::NEGATIVE | double::NORMAL | double::SUBNORMAL | double::ZERO;
    let prices = (0..100_000).prop_map(|cents: i32| f64::from(cents) / 100.0 * 1.19);
    let leaf = prop_oneof![
        Just(Value::Nothing),
        any::<(i8, i64, u64, i128, u128)>().prop_map(|(a, b, c, d, e)| Value::Integers(a, b, c, d, e)),
        (singles, prop_oneof![doubles, prices]).prop_map(|(single, double)| Value::Floats { single, double }),
        (text(), any::<char>()).prop_map(|(text, letter)| Value::Text(text, letter)),
    ];
    leaf.prop_recursive(4, 32, 4, |inner| {
        prop_oneof![
            proptest::option::of(inner.clone()).prop_map(|value| Value::Optional(value.map(Box::new))),
            vec(inner.clone(), 0..5).prop_map(Value::List),
            btree_map(text(), inner.clone(), 0..5).prop_map(Value::ByName),
            btree_map(any::<i64>(), inner, 0..5).prop_map(Value::ByNumber),
        ]
    })
}

/// Compares by `Debug`, which distinguishes the two zeros and finds NaN equal to itself.
#[track_caller]
fn assert_same<T: Debug>(got: Result<Option<T>, CacheError>, expected: &T) {
    assert_eq!(format!("{:?}", got.unwrap()), format!("{:?}", Some(expected)));
}

async fn assert_round_trip<T: Debug + Clone, C: Encode<T> + Decode<T>>(values: &TypedCache<T, C>, value: &T) {
    values.set("key", value).unwrap().await.unwrap();
    assert_same(values.get("key").await, value);
}

/// Checks that the value reaches the loader's caller, and is not cached.
async fn assert_unstored<T: Debug + Clone, C: Encode<T> + Decode<T>>(values: &TypedCache<T, C>, value: &T) {
    assert_same(values.get_or_compute("key", async || value.clone()).await, value);
    assert!(values.get("key").await.unwrap().is_none());
}

async fn assert_refused<T: Debug + Clone, C: Encode<T> + Decode<T>>(values: &TypedCache<T, C>, value: &T) {
    assert!(matches!(values.set("key", value), Err(CacheError::Unencodable { .. })), "{value:?}");
    assert_unstored(values, value).await;
}

#[tokio::test]
async fn numbers_text_and_nested_collections_come_back_equal_with_each_codec() {
    let node = Node::local().await.unwrap();
    let (json, bincode) = (node.cache().typed("json:"), node.cache().typed("bincode:").codec(Bincode));
    let (mut runner, values) = (TestRunner::deterministic(), value());
    for compression in [Compression::None, Compression::Lz4, Compression::Zstd { level: 1 }] {
        for _ in 0..500 {
            let value = values.new_tree(&mut runner).unwrap().current();
            assert_round_trip(&json.clone().compression(compression), &value).await;
            assert_round_trip(&bincode.clone().compression(compression), &value).await;
        }
    }
}

#[tokio::test]
async fn loaded_prices_are_exact() {
    let node = Node::local().await.unwrap();
    let lists = node.cache().typed::<Vec<f64>>("prices:");
    let prices = Vec::from_iter((0..2_000).map(|cents| f64::from(cents) / 100.0 * 1.19));
    assert_same(lists.get_or_compute("all", async || prices.clone()).await, &prices);
}

#[tokio::test]
async fn value_that_would_change_is_refused_but_reaches_the_loaders_caller() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    struct Sparse {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
    }

    let node = Node::local().await.unwrap();
    let cache = node.cache();
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let nested = Value::List(vec![Value::Floats { single: number as f32, double: 0.0 }]);
        assert_refused(&cache.typed("refused:"), &Some(number)).await;
        assert_refused(&cache.typed("refused:"), &nested).await;
        assert_round_trip(&cache.typed("kept:").codec(Bincode), &nested).await;
    }
    assert_round_trip(&cache.typed("kept:"), &Some(vec![None::<u8>])).await;
    assert_round_trip(&cache.typed("kept:").codec(Bincode), &Some(None::<u8>)).await;
    assert_refused(&cache.typed("refused:").codec(Bincode), &Sparse { note: None }).await;
    assert_round_trip(&cache.typed("kept:"), &Sparse { note: None }).await;
    assert_unstored(&cache.typed("refused:").codec(Bincode), &serde_json::json!([1])).await;
    assert_unstored(&cache.typed("refused:").codec(Bincode), &"a".repeat(VALUE_BYTES_LIMIT)).await;
    let stats = cache.namespace("refused:").stats();
    assert_eq!((stats.unencodable, stats.undecodable, stats.load_errors), (16, 0, 0));
}

#[tokio::test]
async fn callers_that_wait_for_an_unstorable_value_load_together_and_do_not_pause_the_source() {
    let paused = || NamespaceSettings::new("paused", "n:").load_within(PATIENCE).pause_after(1, PATIENCE);
    let nodes = cluster(2, 2, |node| node.namespace(paused())).await;
    let [here, there] = [0, 1].map(|node| nodes[node].cache().typed::<f64>("n:"));
    let (began, loading) = tokio::sync::oneshot::channel();
    let first = here.get_or_compute("key", async || {
        began.send(()).unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        f64::INFINITY
    });
    let both_load = Barrier::new(2);
    let load = async || {
        both_load.wait().await;
        f64::INFINITY
    };
    let others = async {
        loading.await.unwrap();
        tokio::join!(here.get_or_compute("key", load), there.get_or_compute("key", load))
    };
    let (first, (second, third)) = timeout(PATIENCE, async { tokio::join!(first, others) }).await.unwrap();
    for got in [first, second, third] {
        assert_eq!(got, Ok(Some(f64::INFINITY)));
    }
    assert_eq!(there.get_or_compute("other", async || 1.5).await, Ok(Some(1.5)));
}
