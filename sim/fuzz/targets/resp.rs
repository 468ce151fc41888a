//! Parses Redis requests. The result must not depend on how the bytes are split, and must survive encoding.

#![no_main]

use libfuzzer_sys::fuzz_target;
use rumour::fuzzing::{parse_f64, parse_i64, requests};
use rumour_fuzz::{expand, split};

/// A run of bytes just below the limits of 64 KiB, so that a short input can cross them.
const LONG: &[u8] = &[b'x'; 65_530];

fuzz_target!(|input: &[u8]| {
    let Some((flags, input)) = input.split_first() else { return };
    let (authenticated, has_room) = (flags & 1 == 0, flags & 2 == 0);
    let bytes = expand(input, b"<long>", LONG);
    let parsed = requests(&[&bytes], authenticated, has_room);
    assert_eq!(requests(&split(&bytes), authenticated, has_room), parsed);

    let valid: Vec<_> = parsed.into_iter().filter(Result::is_ok).collect();
    let mut encoded = Vec::new();
    for arguments in valid.iter().flatten() {
        encoded.extend_from_slice(format!("*{}\r\n", arguments.len()).as_bytes());
        for argument in arguments {
            encoded.extend_from_slice(
                &[format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat(),
            );
            check_numbers(argument);
        }
    }
    assert_eq!(requests(&[&encoded], true, true), valid);
});

fn check_numbers(argument: &[u8]) {
    let integer = str::from_utf8(argument).ok().and_then(|text| text.parse::<i64>().ok());
    assert_eq!(parse_i64(argument), integer.filter(|integer| integer.to_string().as_bytes() == argument));
    if let Some((float, text)) = parse_f64(argument) {
        assert_eq!(parse_f64(text.as_bytes()), Some((float, text)));
    }
}
