//! Finds prefixes in settings that are valid, but probably match none of the intended keys.

use super::text::{is_blank, is_invisible, is_typographic_quote, look_alike};

/// The beginnings of wildcards and placeholders. Braces alone are not among them, because keys have hash tags.
const PATTERNS: [&str; 10] = ["*", ".*", ".+", "?", "[", "{}", "${", "%s", "%d", "<"];

/// Returns a warning that names the likely prefix, if `prefix` looks like a mistake. `owner` names its setting.
pub(crate) fn warning(owner: &str, prefix: &str) -> Option<String> {
    let mut likely = prefix.to_owned();
    let mut problems = Vec::new();
    let mut correct = |correction: fn(&str) -> String, problem: &str| {
        let corrected = correction(&likely);
        problems.extend((corrected != likely).then(|| problem.to_owned()));
        likely = corrected;
    };
    correct(|text| text.trim_matches(' ').to_owned(), "a space at its start or end");
    correct(unquoted, "quotes");
    correct(retyped, &look_alike(prefix).unwrap_or_else(|| "an unusual character".to_owned()));
    correct(before_pattern, "a wildcard or a placeholder");
    if problems.is_empty() {
        return None;
    }
    let advice = if likely.is_empty() {
        "write only the text with which the keys begin".to_owned()
    } else {
        format!("did you mean {likely:?}?")
    };
    Some(format!(
        "the prefix {prefix:?} of {owner} has {}, and is matched literally: {advice}",
        problems.join(" and ")
    ))
}

fn unquoted(text: &str) -> String {
    text.trim_matches(|c| matches!(c, '"' | '\'' | '`') || is_typographic_quote(c)).to_owned()
}

/// Removes invisible characters, and replaces those that look like ASCII.
fn retyped(text: &str) -> String {
    let visible = text.trim_matches(is_blank).chars().filter(|c| !is_invisible(*c) && !c.is_control());
    let visible = String::from_iter(visible.map(|c| if c.is_whitespace() { ' ' } else { c }));
    let plain = String::from_iter(visible.chars().filter_map(|c| match c {
        '\u{200C}' | '\u{200D}' | '\u{FE0F}' => None,
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some('-'),
        '\u{FF01}'..='\u{FF5E}' => char::from_u32(u32::from(c) - 0xFEE0),
        c => Some(c),
    }));
    // Other scripts need joiners and full-width punctuation.
    if plain.is_ascii() { plain } else { visible }
}

fn before_pattern(text: &str) -> String {
    let is_anchored = text.starts_with('^');
    let text = text.strip_prefix('^').unwrap_or(text);
    let text = text.strip_suffix(['%', '$']).unwrap_or(text);
    // After a path, a question mark begins a query.
    let patterns = PATTERNS.iter().filter(|pattern| **pattern != "?" || !text.contains('/'));
    let end = patterns.filter_map(|pattern| text.find(pattern)).min().unwrap_or(text.len());
    // The dot in `lock.*` is a separator. Without it, the advice would also match `locker`.
    let keeps_dot =
        !is_anchored && text[end..].starts_with(".*") && text[..end].ends_with(char::is_alphanumeric);
    text[..end + usize::from(keeps_dot)].trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_the_likely_prefix() {
        for (prefix, problem) in [
            ("lock:*", "wildcard"),
            ("lock:?", "wildcard"),
            ("lock:[0-9]*", "wildcard"),
            ("^lock:.*", "wildcard"),
            ("lock:%", "wildcard"),
            ("lock:<id>", "placeholder"),
            ("lock: ", "a space"),
            (" lock:* ", "end and a wildcard"),
            ("lock:\n", "an unusual character"),
            ("lock:\u{A0}", "U+00A0"),
            ("\u{FEFF}lock:", "U+FEFF"),
            ("lo\u{200B}ck:", "U+200B"),
            ("lock\u{200D}:", "U+200D"),
            ("lock\u{FF1A}", "an unusual character"),
            ("'lock:'", "quotes"),
            ("\u{201C}lock:\u{201D}", "quotes"),
        ] {
            let message = warning("it", prefix).expect(prefix);
            assert!(message.contains(problem) && message.ends_with("did you mean \"lock:\"?"), "{message}");
        }
        for (prefix, likely) in [("lock.*", "lock."), ("^lock.*", "lock"), ("lock:.*", "lock:")] {
            assert_eq!(before_pattern(prefix), likely);
        }
        assert!(warning("it", "*").is_some_and(|message| message.ends_with("the keys begin")));
    }

    #[test]
    fn ordinary_prefixes_cause_no_warning() {
        for prefix in ["", "lock:", "{user}:", "my app:", "http:/search?", "a.b-c_", "größe:", "锁\u{FF1A}"]
        {
            assert_eq!(warning("it", prefix), None);
        }
    }
}
