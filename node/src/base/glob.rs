//! Redis's glob patterns: `*`, `?`, `[a-z]`, `[^a]` and `\` to escape.
//!
//! The time is at most proportional to the length of the pattern times that of the text, because only the last `*` is retried.

/// Returns whether all of `text` matches `pattern`. `ignore_case` applies to ASCII letters only.
pub(crate) fn matches(pattern: &[u8], text: &[u8], ignore_case: bool) -> bool {
    let mut p = 0;
    let mut t = 0;
    // The backtracking point: the pattern position after the last star, and a text position that advances on
    // each retry.
    let mut star: Option<(usize, usize)> = None;
    loop {
        if pattern.get(p) == Some(&b'*') {
            p += 1;
            if p == pattern.len() {
                return true;
            }
            star = Some((p, t));
            continue;
        }
        let Some(&byte) = text.get(t) else { return p == pattern.len() };
        if let Some(used) = one(&pattern[p..], byte, ignore_case) {
            p += used;
            t += 1;
        } else {
            let Some((after, from)) = &mut star else { return false };
            *from += 1;
            p = *after;
            t = *from;
        }
    }
}

/// Returns the pattern, or `None` for the common pattern `*`, which needs no matching.
pub(crate) fn selective(pattern: &[u8]) -> Option<&[u8]> {
    (pattern != b"*").then_some(pattern)
}

/// Whether a text matches a pattern. Without a pattern, every text does.
pub(crate) fn fits(pattern: Option<&[u8]>, text: &[u8]) -> bool {
    pattern.is_none_or(|pattern| matches(pattern, text, false))
}

/// Returns whether a pattern contains a literal byte or a character class, rather than only wildcards.
pub(crate) fn has_literal(pattern: &[u8]) -> bool {
    pattern.iter().any(|byte| !matches!(byte, b'*' | b'?'))
}

/// Returns the part of a pattern before its first special character.
pub(crate) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

/// Returns the pattern for all texts that start with `prefix`.
pub(crate) fn starting_with(prefix: &[u8]) -> Vec<u8> {
    prefix.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*").collect()
}

/// Matches one byte against the first element of the pattern and returns the element's length.
fn one(pattern: &[u8], byte: u8, ignore_case: bool) -> Option<usize> {
    match *pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', ref class @ ..] => {
            let (matched, used) = class_matches(class, byte, ignore_case);
            matched.then_some(1 + used)
        }
        [b'\\', escaped, ..] => same(escaped, byte, ignore_case).then_some(2),
        [literal, ..] => same(literal, byte, ignore_case).then_some(1),
    }
}

/// Matches a class whose `[` has been read, and returns its length. A class that is not closed ends with the pattern.
fn class_matches(class: &[u8], byte: u8, ignore_case: bool) -> (bool, usize) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut matched = false;
    loop {
        match class[at..] {
            [] => break,
            [b'\\', escaped, ..] => {
                matched |= same(escaped, byte, ignore_case);
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [from, b'-', to, ..] => {
                matched |= within(from, to, byte, ignore_case);
                at += 3;
            }
            [literal, ..] => {
                matched |= same(literal, byte, ignore_case);
                at += 1;
            }
        }
    }
    (matched != negated, at)
}

fn within(from: u8, to: u8, byte: u8, ignore_case: bool) -> bool {
    let fold = |byte: u8| if ignore_case { byte.to_ascii_lowercase() } else { byte };
    // Redis accepts a range in the wrong order.
    let (from, to) = if from > to { (to, from) } else { (from, to) };
    (fold(from)..=fold(to)).contains(&fold(byte))
}

fn same(a: u8, b: u8, ignore_case: bool) -> bool {
    a == b || ignore_case && a.eq_ignore_ascii_case(&b)
}

#[cfg(test)]
mod tests {
    use super::{has_literal, matches};

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("*", "anything", true),
            ("", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h*llo", "heeeell", false),
            ("*a*b*c*", "xxaxxbxxcxx", true),
            ("*a*b*c*", "xxaxxcxxbxx", false),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[a-c]llo", "hdllo", false),
            (r"h\*llo", "h*llo", true),
            (r"h\*llo", "hello", false),
            (r"[\]]", "]", true),
            ("[]", "a", false),
            ("[^]", "a", true),
            ("[a", "a", true),
            ("[a-", "-", true),
            (r"a\", r"a\", true),
            ("HELLO", "hello", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), false), expected, "{pattern} {text}");
        }
        assert!(matches(b"MAX[A-Z]em*", b"maxmemory", true));
        assert!(matches(b"max\\Memory", b"maxmemory", true));
    }

    #[test]
    fn wildcard_only_patterns_have_no_literal() {
        for (pattern, expected) in
            [("", false), ("*?*", false), ("*a*", true), ("?[ab]", true), (r"\*", true)]
        {
            assert_eq!(has_literal(pattern.as_bytes()), expected, "{pattern}");
        }
    }

    #[test]
    fn a_hostile_pattern_takes_no_exponential_time() {
        let pattern = "a*".repeat(2_000) + "b";
        assert!(!matches(pattern.as_bytes(), "a".repeat(4_000).as_bytes(), false));
    }
}
