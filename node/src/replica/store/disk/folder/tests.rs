use std::fs::{self, File};
use std::ops::Range;
use std::path::PathBuf;

use super::claim::{MARKER, RECORDS};
use super::*;
use crate::replica::store::disk::settings::SIZE_BYTES_MIN;

struct Dir(PathBuf);

impl Dir {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("rumour-folder-{}-{name}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    async fn open(&self) -> io::Result<DiskFolder> {
        DiskFolder::open(&self.0, SIZE_BYTES_MIN).await
    }

    async fn refuses(&self, words: &str) {
        let message = self.open().await.unwrap_err().to_string();
        assert!(message.contains(words), "{message}");
    }

    fn ring(&self, size_bytes: u64) -> Ring {
        Ring::new(File::create_new(self.0.join(RECORDS)).unwrap(), size_bytes)
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn record(number: u64) -> Bytes {
    number.to_le_bytes().repeat(400 + number as usize * 37 % 200).into()
}

fn records(numbers: Range<u64>) -> Vec<(u64, Bytes)> {
    numbers.map(|number| (number, record(number))).collect()
}

#[tokio::test]
async fn open_removes_only_records_of_a_stopped_node() {
    let dir = Dir::new("start");
    fs::write(dir.0.join("notes"), "mine").unwrap();
    let folder = dir.open().await.unwrap();
    folder.write(records(0..2)).await.unwrap();
    dir.refuses("another running node").await;
    folder.remove(0);
    assert!(!folder.contains(0));
    assert_eq!(folder.read(1, true).await.unwrap(), Some(record(1)));
    drop(folder);
    assert_eq!(dir.open().await.unwrap().read(1, true).await.unwrap(), None);
    for (name, content) in [(MARKER, "rumour-disk 1\n"), (RECORDS, ""), ("notes", "mine")] {
        assert_eq!(fs::read_to_string(dir.0.join(name)).unwrap(), content);
    }
}

#[tokio::test]
async fn open_changes_nothing_without_a_valid_marker() {
    let dir = Dir::new("marker");
    fs::write(dir.0.join(RECORDS), "mine").unwrap();
    dir.refuses("not marked").await;
    assert!(!dir.0.join(MARKER).exists());
    for (marker, words) in [("rumour-disk 12\n", "version 12"), ("rumour-disk 1", "damaged"), ("", "damaged")]
    {
        fs::write(dir.0.join(MARKER), marker).unwrap();
        dir.refuses(words).await;
        assert_eq!(fs::read_to_string(dir.0.join(MARKER)).unwrap(), marker);
    }
    assert_eq!(fs::read_to_string(dir.0.join(RECORDS)).unwrap(), "mine");
}

#[tokio::test]
async fn minimum_size_fits_the_largest_record() {
    let dir = Dir::new("sizes");
    let error = DiskFolder::open(&dir.0, SIZE_BYTES_MIN - 1).await.unwrap_err();
    assert!(error.to_string().contains("16 MB"));
    let folder = dir.open().await.unwrap();
    for number in 1..3 {
        let large = Bytes::from([number as u8, 7, 9].repeat(3 << 20));
        folder.write(vec![(number, large.clone())]).await.unwrap();
        assert!(folder.read(number, true).await.unwrap() == Some(large));
    }
    folder.write(vec![(3, vec![0; 16 << 20].into())]).await.unwrap_err();
    assert_eq!([1, 2, 3].map(|number| folder.contains(number)), [false, true, false]);
    assert!(fs::metadata(dir.0.join(RECORDS)).unwrap().len() < SIZE_BYTES_MIN);
}

#[test]
fn records_stay_for_as_long_as_they_are_read() {
    let dir = Dir::new("use");
    let ring = dir.ring(400_000);
    for first in (0..600).step_by(20) {
        ring.write(&records(first..first + 20)).unwrap();
        if first < 300 {
            assert!((0..20).all(|number| ring.read(number, true).unwrap() == Some(record(number))));
        }
    }
    assert!((0..490).all(|number| !ring.contains(number)));
    assert!((510..600).all(|number| ring.contains(number)));
}

#[test]
fn tiny_records_are_bounded_in_number() {
    let dir = Dir::new("tiny");
    let ring = dir.ring(10 << 10);
    for number in 0..100 {
        ring.write(&[(number, Bytes::from_static(b"x"))]).unwrap();
    }
    assert!((0..100).filter(|&number| ring.contains(number)).eq(90..100));
}

#[test]
fn failed_write_returns_an_error_and_stores_nothing() {
    let dir = Dir::new("failed");
    fs::write(dir.0.join(RECORDS), "").unwrap();
    let read_only = Ring::new(File::open(dir.0.join(RECORDS)).unwrap(), 100_000);
    read_only.write(&records(0..1)).unwrap_err();
    assert!(!read_only.contains(0));
}

#[test]
fn concurrent_read_never_returns_overwritten_bytes() {
    let dir = Dir::new("race");
    let ring = dir.ring(20_000);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..10_000).try_for_each(|n| ring.write(&records(n % 9..n % 9 + 2))));
        for number in (0..10).cycle().take_while(|_| !writer.is_finished()) {
            assert!(ring.read(number, true).unwrap().is_none_or(|found| found == record(number)));
        }
        writer.join().unwrap().unwrap();
    });
}
