//! Stored snapshots that 0.5.0 and 0.6.0 wrote at a stop. See the README in `tests/files/snapshots`.

use std::fs;
use std::path::Path;

use super::words;
use crate::support::{Spec, TempDir};

#[test]
fn snapshot_with_markers_loads_completely() {
    assert_loads_completely("v1-markers", |spec| spec);
}

#[test]
fn snapshot_with_a_reign_loads_completely() {
    assert_loads_completely("v1-reigns", |spec| spec.with("--preset", "one-redis").with("--sentinel", "off"));
}

fn assert_loads_completely(folder: &str, settings: fn(Spec) -> Spec) {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/snapshots");
    let dir = TempDir::new();
    // A start removes the marker `final`, so the node gets a copy.
    let snapshot = fs::read_dir(files.join(folder)).unwrap().next().unwrap().unwrap();
    let copy = dir.path().join("saved").join(snapshot.file_name());
    fs::create_dir_all(&copy).unwrap();
    for file in fs::read_dir(snapshot.path()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    assert!(copy.join("final").exists());

    let node = settings(Spec::keyed(&dir, "a")).with("--snapshots", "saved").serve();
    let mut client = node.client();
    let reads = fs::read_to_string(files.join("markers-read.txt")).unwrap();
    let shown = Vec::from_iter(reads.lines().map(|read| words(client.say(read)).join(" ")));
    let expected = fs::read_to_string(files.join("markers-shown.txt")).unwrap();
    assert_eq!(shown, Vec::from_iter(expected.lines()));
}
