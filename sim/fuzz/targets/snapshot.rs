//! Reads a snapshot file as a manifest and as a part. The mutator gets past the compression and the checksum,
//! following `docs/internals/stored-formats.md`.

#![no_main]

use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use rumour::ClusterKey;
use rumour::fuzzing::{snapshot_manifest, snapshot_part};
use rumour_fuzz::check_entries;
use xxhash_rust::xxh3::xxh3_64;

/// The magic number, the version and the mark of an unencrypted file. The length of the contents follows.
const PLAIN_HEAD: &[u8] = b"RUMOURSN\x01\x00";
const CONTENTS_BYTES_MAX: usize = 8192;

fuzz_target!(|file: &[u8]| {
    let key = ClusterKey::from_bytes([1; 32]);
    snapshot_manifest(file, &key);
    check_entries(snapshot_part(file, &key).iter().flatten().map(|(_, entry)| entry));
});

fuzz_mutator!(|buffer: &mut [u8], bytes: usize, bytes_max: usize, seed: u32| {
    let checked = &buffer[..bytes.saturating_sub(size_of::<u64>())];
    // One mutation in eight changes the envelope instead of the contents.
    let mut file = match contents(checked).filter(|_| !seed.is_multiple_of(8)) {
        Some(contents) => {
            let contents = mutated(&contents);
            let compressed = zstd::bulk::compress(&contents, 1).unwrap();
            [PLAIN_HEAD, &(contents.len() as u32).to_le_bytes(), &compressed].concat()
        }
        None => mutated(checked),
    };
    file.extend(xxh3_64(&file).to_le_bytes());
    file.truncate(bytes_max);
    buffer[..file.len()].copy_from_slice(&file);
    file.len()
});

fn contents(checked: &[u8]) -> Option<Vec<u8>> {
    let compressed = checked.strip_prefix(PLAIN_HEAD)?.get(size_of::<u32>()..)?;
    zstd::bulk::decompress(compressed, CONTENTS_BYTES_MAX).ok()
}

fn mutated(bytes: &[u8]) -> Vec<u8> {
    const GROWTH_BYTES_MAX: usize = 64;
    let mut buffer = [bytes, &[0; GROWTH_BYTES_MAX]].concat();
    let length = fuzzer_mutate(&mut buffer, bytes.len(), bytes.len() + GROWTH_BYTES_MAX);
    buffer.truncate(length);
    buffer
}
