//! Splits a line into the words of a command, with the quoting of `redis-cli`.

use rumour::internals::split_words;

/// A command: its name, then its arguments.
pub(super) type Words = Vec<Vec<u8>>;

/// Splits a line into words. The error describes the syntax problem.
pub(super) fn split(line: &[u8]) -> Result<Words, &'static str> {
    // Treating a carriage return as a separator would turn the next command into arguments of this one.
    if line.trim_ascii().contains(&b'\r') {
        return Err("a carriage return is inside the line; end lines with LF or CRLF");
    }
    split_words(line).ok_or("a quote is not closed, or no space follows a closing quote")
}

/// Returns whether the command starts with the words in `start`, ignoring case.
pub(super) fn starts_with(words: &[Vec<u8>], start: &[&str]) -> bool {
    words.len() >= start.len()
        && words.iter().zip(start).all(|(word, name)| word.eq_ignore_ascii_case(name.as_bytes()))
}

pub(super) fn is_exit(words: &[Vec<u8>]) -> bool {
    starts_with(words, &["quit"]) || starts_with(words, &["exit"])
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
