//! Reads an RDB file. The result must not depend on the size of the read buffer.

#![no_main]

use std::io::BufReader;

use libfuzzer_sys::fuzz_target;
use rumour::rdb::{Reader, Record};

/// Returns the records, and the metadata or the error that follows them.
fn read(file: &[u8], buffer_bytes: usize) -> (Vec<Record>, String) {
    let mut records = Vec::new();
    let end = Reader::new(BufReader::with_capacity(buffer_bytes, file)).and_then(|mut reader| {
        while let Some(record) = reader.next_record()? {
            records.push(record);
        }
        assert_eq!(reader.offset(), file.len() as u64);
        Ok(reader.into_metadata())
    });
    (records, format!("{end:?}"))
}

fuzz_target!(|file: &[u8]| assert_eq!(read(file, 1 + file.len() % 16), read(file, file.len() + 1)));
