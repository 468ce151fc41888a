//! Fits text into terminal columns.

use unicode_width::UnicodeWidthChar;

/// Returns the columns that `text` takes. A control character counts as the space that will replace it.
pub(super) fn columns(text: &str) -> usize {
    text.chars().map(|symbol| symbol.width().unwrap_or(1)).sum()
}

/// Shortens `text` to `width` columns with an ellipsis, after which the last `tail` columns remain.
pub(super) fn shorten(text: &str, width: usize, tail: usize) -> String {
    if columns(text) <= width {
        return text.to_owned();
    }
    let head = bytes_within(text.chars(), width.saturating_sub(tail + 1));
    let tail = bytes_within(text.chars().rev(), tail);
    format!("{}…{}", &text[..head], &text[text.len() - tail..])
}

fn bytes_within(symbols: impl Iterator<Item = char>, mut width: usize) -> usize {
    let sizes = symbols.map_while(|symbol| {
        width = width.checked_sub(symbol.width().unwrap_or(1))?;
        Some(symbol.len_utf8())
    });
    sizes.sum()
}

/// Breaks `text` at spaces. Only a line with a single word can exceed `width`.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_inclusive(' ') {
        match lines.last_mut() {
            Some(line) if columns(line) + columns(word.trim_end()) <= width => line.push_str(word),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}
