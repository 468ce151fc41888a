use std::fs;
use std::time::Duration;

use futures_util::future::try_join_all;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use tempfile::TempDir;

use super::*;
use crate::replica::source::WriteStamp;

/// Returns an in-memory store with slow puts, so that writers race.
fn in_memory() -> Objects {
    let slow = ThrottleConfig { wait_put_per_call: Duration::from_millis(1), ..ThrottleConfig::default() };
    Objects {
        location: ObjectLocation::in_store(ThrottledStore::new(InMemory::new(), slow)),
        is_stamped: false,
    }
}

fn in_folder() -> (TempDir, Objects) {
    let root = tempfile::tempdir().unwrap();
    let objects = Objects::open(root.path().join("in").to_str().unwrap()).unwrap();
    (root, objects)
}

async fn put(objects: &Objects, key: &str, value: &str, stamp: u8) -> Result<(), SourceError> {
    let write =
        Write { key: key.to_owned().into(), value: value.to_owned().into(), stamp: WriteStamp([stamp; 24]) };
    objects.store_many(&[write]).await?.remove(0)
}

async fn delete(objects: &Objects, key: &str, stamp: u8) {
    let delete = Delete { key: key.to_owned().into(), stamp: WriteStamp([stamp; 24]) };
    assert_eq!(objects.remove_many(&[delete]).await, Ok(vec![Ok(())]));
}

async fn get(objects: &Objects, key: &str) -> Option<Bytes> {
    objects.load(key.as_bytes()).await.unwrap()
}

async fn keeps_keys_apart(objects: &Objects) {
    objects.check(WriteMode::Through).await.unwrap();
    let keys = [
        "k", "k ", "a/b", "a%2Fb", "a\\b", "a b", "a+b", "%2E%2E/x", "..\\x", "ü", "k?x", "k#x", "c:/x",
        "c|/x",
    ];
    for key in keys {
        put(objects, key, key, 1).await.unwrap();
    }
    for key in ["", "/k", "k/", "a//b", "./k", "..", "../x", "a/../k", "k\n", "k\0", PROBE, &"k".repeat(1025)]
    {
        assert!(!put(objects, key, "x", 2).await.unwrap_err().is_transient(), "{key:?}");
        assert_eq!(get(objects, key).await, None);
        delete(objects, key, 2).await;
    }
    assert_eq!(objects.load(b"\xff").await, Ok(None));
    for key in keys {
        assert_eq!(get(objects, key).await.unwrap(), key);
        delete(objects, key, 3).await;
        delete(objects, key, 3).await;
        assert_eq!(get(objects, key).await, None);
    }
}

async fn takes_only_higher_stamps(plain: &Objects) {
    let objects = &plain.clone().stamped();
    objects.check(WriteMode::Behind).await.unwrap();
    put(plain, "s", "unstamped", 9).await.unwrap();
    for (value, stamp) in [("first", 2), ("same", 2), ("older", 1)] {
        put(objects, "s", value, stamp).await.unwrap();
    }
    delete(objects, "s", 1).await;
    assert_eq!(get(objects, "s").await.unwrap(), "first");
    delete(objects, "s", 4).await;
    put(objects, "s", "late", 3).await.unwrap();
    assert_eq!((get(objects, "s").await, get(plain, "s").await), (None, None));
    put(objects, "s", "", 5).await.unwrap();
    assert_eq!(get(objects, "s").await.unwrap(), "");
}

#[tokio::test]
async fn keys_neither_collide_nor_escape_the_prefix() {
    keeps_keys_apart(&in_memory()).await;
    keeps_keys_apart(&in_memory().stamped()).await;
    let (root, objects) = in_folder();
    keeps_keys_apart(&objects).await;
    assert_eq!(fs::read_dir(&root).unwrap().count(), 1);
}

#[tokio::test]
async fn the_highest_stamp_wins() {
    takes_only_higher_stamps(&in_memory()).await;
    let objects = in_memory().stamped();
    let writes = [("a", 1), ("c", 3), ("e", 5), ("d", 4), ("b", 2)];
    try_join_all(writes.map(|(value, stamp)| put(&objects, "k", value, stamp))).await.unwrap();
    assert_eq!(get(&objects, "k").await.unwrap(), "e");
}

#[tokio::test]
#[ignore = "needs a server: RUMOUR_TEST_S3=s3://bucket, AWS_ENDPOINT and credentials"]
async fn release_only_s3_separates_keys_and_honours_stamps() {
    let bucket = std::env::var("RUMOUR_TEST_S3").unwrap();
    let objects = Objects::open(format!("{bucket}/source-{}", std::process::id())).unwrap();
    keeps_keys_apart(&objects).await;
    takes_only_higher_stamps(&objects).await;
    let missing = Objects::open(format!("{bucket}-missing")).unwrap();
    assert!(missing.load(b"k").await.unwrap_err().is_transient());
    let error = missing.check(WriteMode::Never).await.unwrap_err();
    assert!(!error.is_transient() && error.to_string().contains("create the bucket"), "{error}");
}

#[tokio::test]
async fn invalid_file_name_is_absent() {
    let (root, objects) = in_folder();
    put(&objects, "a/b", "as it is", 1).await.unwrap();
    for key in ["a", "a/b/c", "x#1", "x#y#1", "user:", &"k".repeat(255)] {
        assert!(!put(&objects, key, "x", 1).await.unwrap_err().is_transient(), "{key}");
        assert_eq!(get(&objects, key).await, None);
        delete(&objects, key, 2).await;
    }
    assert_eq!(fs::read(root.path().join("in/a/b")).unwrap(), b"as it is");
}

#[tokio::test]
async fn missing_folder_is_a_transient_error() {
    let (root, objects) = in_folder();
    drop(root);
    assert!(objects.load(b"k").await.unwrap_err().is_transient());
}

#[tokio::test]
async fn values_are_limited_to_8_mib() {
    let (root, objects) = in_folder();
    let file = fs::File::create(root.path().join("in/k")).unwrap();
    file.set_len(VALUE_BYTES_MAX).unwrap();
    assert!(get(&objects, "k").await.is_some());
    file.set_len(VALUE_BYTES_MAX + 1).unwrap();
    assert!(!objects.load(b"k").await.unwrap_err().is_transient());
    assert!(!put(&objects, "k", &"x".repeat((8 << 20) + 1), 1).await.unwrap_err().is_transient());
}

#[tokio::test]
async fn write_behind_needs_stamps_and_they_need_a_bucket() {
    let (_root, files) = in_folder();
    for objects in [in_memory(), files.clone(), files.clone().stamped()] {
        assert!(!objects.check(WriteMode::Behind).await.unwrap_err().is_transient());
    }
    assert!(!files.stamped().check(WriteMode::Through).await.unwrap_err().is_transient());
}
