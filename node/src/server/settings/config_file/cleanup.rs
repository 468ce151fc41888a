//! Removes copy-and-paste artifacts from TOML, outside strings and comments.

use crate::base::text;

/// Returns the text with normalized line endings and spaces, preserving line numbers. An error has the line
/// number and the problem.
pub fn clean(pasted: &str) -> Result<String, (usize, String)> {
    let all = text::lines(pasted).collect::<Vec<_>>().join("\n");
    let mut rest = all.as_str();
    let mut clean = String::with_capacity(all.len());
    while let Some(first) = rest.chars().next() {
        let wrong = |problem| (1 + clean.matches('\n').count(), problem);
        let line = || rest.split('\n').next().unwrap_or_default();
        let length = match first {
            '#' => line().len(),
            '"' | '\'' => match string_length(rest) {
                Some(length) => length,
                None if line().contains(text::is_typographic_quote) => {
                    return Err(wrong(format!(
                        "a typographic quote cannot close a string: type a plain {first}"
                    )));
                }
                // The TOML parser reports the unterminated string.
                None => rest.len(),
            },
            _ => first.len_utf8(),
        };
        let piece;
        (piece, rest) = rest.split_at(length);
        match first {
            _ if first.is_ascii() => clean.push_str(piece),
            _ if first.is_whitespace() => clean.push(' '),
            _ if text::is_invisible(first) => {}
            _ => {
                let name =
                    text::look_alike(piece).unwrap_or_else(|| "a character that is not ASCII".to_owned());
                return Err(wrong(format!("{name} is outside plain quotes: type it again in ASCII")));
            }
        }
    }
    Ok(clean)
}

/// The length of the string at the start of `text`, with its quotes, or `None` if it is not closed.
fn string_length(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let quote = *bytes.first()?;
    let quotes_at = |at: usize| bytes[at..].iter().take_while(|byte| **byte == quote).count();
    let is_multiline = quotes_at(0) >= 3;
    let mut at = if is_multiline { 3 } else { 1 };
    loop {
        match *bytes.get(at)? {
            b'\\' if quote == b'"' => at += 1,
            b'\n' if !is_multiline => return None,
            byte if byte == quote && !is_multiline => return Some(at + 1),
            // Quotes just before the closing three are content.
            byte if byte == quote && quotes_at(at) >= 3 => return Some(at + quotes_at(at)),
            _ => {}
        }
        at += 1;
    }
}
