//! Parses a scenario file. An error must name the file, and must be safe to print.

#![no_main]

use libfuzzer_sys::fuzz_target;
use rumour_sim::study::Study;

fuzz_target!(|input: &[u8]| {
    if let Err(error) = Study::parse("fuzzed.toml", &String::from_utf8_lossy(input)) {
        let message = error.to_string();
        assert!(message.starts_with("fuzzed.toml") && !message.contains(char::is_control), "{message:?}");
    }
});
