//! Reads an RDB file. The result must not depend on the size of the read buffer.

#![no_main]

use libfuzzer_sys::fuzz_target;

// The reader is part of the `rumour` binary, so no library has it.
#[path = "../../../node/src/cli"]
mod cli {
    pub(crate) mod import {
        #[expect(dead_code, reason = "the rest of the importer is left out")]
        mod entry;
        mod rdb;

        use std::io::BufReader;

        pub(crate) fn check(file: &[u8]) {
            assert_eq!(read(file, 1 + file.len() % 16), read(file, file.len() + 1));
        }

        /// Returns the entries, and the metadata or the error that follows them.
        fn read(file: &[u8], buffer_bytes: usize) -> (Vec<entry::Entry>, String) {
            let mut entries = Vec::new();
            let end =
                rdb::Reader::new(BufReader::with_capacity(buffer_bytes, file)).and_then(|mut reader| {
                    while let Some(entry) = reader.next_entry()? {
                        entries.push(entry.at(1));
                    }
                    assert_eq!(reader.offset(), file.len() as u64);
                    Ok(reader.into_metadata())
                });
            (entries, format!("{end:?}"))
        }
    }
}

fuzz_target!(|file: &[u8]| cli::import::check(file));
