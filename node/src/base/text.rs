//! Names the characters that a reader cannot see in a hand-edited file, so that an error can point at them.

/// Returns whether a character has zero width. Joiners are not included, because some scripts need them.
pub(crate) fn is_invisible(c: char) -> bool {
    matches!(c, '\u{AD}' | '\u{200B}' | '\u{200E}' | '\u{200F}' | '\u{202A}'..='\u{202E}' | '\u{2060}' | '\u{2066}'..='\u{2069}' | '\u{FEFF}')
}

/// Whether a character is a space of any kind, or invisible.
pub(crate) fn is_blank(c: char) -> bool {
    c.is_whitespace() || is_invisible(c)
}

/// Whether a word processor may have put this character in place of `"` or `'`.
pub(crate) fn is_typographic_quote(c: char) -> bool {
    matches!(c, '\u{2018}'..='\u{201F}' | '«' | '»')
}

/// Names the first character of a text that is invisible or looks like an ASCII one, as in "a no-break space (U+00A0)".
pub(crate) fn look_alike(text: &str) -> Option<String> {
    text.chars().filter(|c| !c.is_ascii()).find_map(|c| {
        let name = match c {
            '\u{A0}' | '\u{202F}' => "a no-break space",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
            '\u{FEFF}' => "a byte order mark",
            c if c.is_whitespace() => "an unusual space",
            c if is_invisible(c) || matches!(c, '\u{200C}' | '\u{200D}') => "an invisible character",
            c if is_typographic_quote(c) => "a typographic quote",
            _ => return None,
        };
        Some(format!("{name} (U+{:04X})", u32::from(c)))
    })
}

/// Returns a suffix for an error message that names the first [look-alike](look_alike) in `text`, or an empty
/// string.
pub(crate) fn look_alike_note(text: &str) -> String {
    look_alike(text).map_or_default(|name| format!("; it contains {name}, so type it again"))
}
