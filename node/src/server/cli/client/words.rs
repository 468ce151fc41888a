//! Splits a line into the words of a command, with the quoting of `redis-cli`.

/// A command: its name, then its arguments.
pub(super) type Words = Vec<Vec<u8>>;

/// Splits a line into words. The error describes the syntax problem.
pub(super) fn split(line: &[u8]) -> Result<Words, &'static str> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while let Some(first) = rest.first() {
        match first {
            // Treating a carriage return as a separator would turn the next command into arguments of this
            // one.
            b'\r' => return Err("a carriage return is inside the line; end lines with LF or CRLF"),
            space if space.is_ascii_whitespace() => rest = &rest[1..],
            _ => words.push(take_word(&mut rest)?),
        }
    }
    Ok(words)
}

/// Returns whether the command starts with the words in `start`, ignoring case.
pub(super) fn starts_with(words: &[Vec<u8>], start: &[&str]) -> bool {
    words.len() >= start.len()
        && words.iter().zip(start).all(|(word, name)| word.eq_ignore_ascii_case(name.as_bytes()))
}

pub(super) fn is_exit(words: &[Vec<u8>]) -> bool {
    starts_with(words, &["quit"]) || starts_with(words, &["exit"])
}

fn take_word(rest: &mut &[u8]) -> Result<Vec<u8>, &'static str> {
    let plain = rest.iter().take_while(|byte| !byte.is_ascii_whitespace() && !b"\"'".contains(byte)).count();
    let mut word = rest[..plain].to_vec();
    *rest = &rest[plain..];
    let Some(&quote @ (b'"' | b'\'')) = rest.first() else { return Ok(word) };
    *rest = &rest[1..];
    while rest.first() != Some(&quote) {
        let (byte, length) = unescape(rest, quote).ok_or("a quote is not closed")?;
        word.push(byte);
        *rest = &rest[length..];
    }
    *rest = &rest[1..];
    if rest.first().is_none_or(u8::is_ascii_whitespace) {
        Ok(word)
    } else {
        Err("a space must follow a closing quote")
    }
}

/// Decodes the first byte of quoted text. Returns the byte and the length of its encoding.
fn unescape(text: &[u8], quote: u8) -> Option<(u8, usize)> {
    let mut byte = [0];
    Some(match (quote, text) {
        (b'"', [b'\\', b'x', high, low, ..]) if hex::decode_to_slice([*high, *low], &mut byte).is_ok() => {
            (byte[0], 4)
        }
        (b'"', [b'\\', letter, ..]) => {
            (b"nrtba".iter().position(|known| known == letter).map_or(*letter, |at| b"\n\r\t\x08\x07"[at]), 2)
        }
        (b'\'', [b'\\', b'\'', ..]) => (b'\'', 2),
        _ => (*text.first()?, 1),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_escapes_are_resolved() {
        let line = br#" SET	a\b "c d\x00\xff\n\"\xz" 'e\n\'' "" f"g h" "#;
        let words: [&[u8]; 6] = [b"SET", br"a\b", b"c d\0\xff\n\"xz", br"e\n'", b"", b"fg h"];
        assert_eq!(split(line).unwrap(), words);
        for wrong in ["\"a", "\"a\\", "'a", "\"a\"b", "DEL a\rGET b"] {
            assert!(split(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
