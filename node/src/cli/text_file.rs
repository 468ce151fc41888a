//! Files that people wrote: in UTF-8 or UTF-16, with a byte-order mark or without, perhaps with quotes around what was meant.

use std::fs::OpenOptions;
#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::Failure;

/// Reads a file as text. `what` is in it, for an error to say.
pub(super) fn read(path: &Path, what: &str) -> Result<String, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        Failure::failed(format!("cannot read {what} from {}: {error}", path.display()))
    };
    let bytes = std::fs::read(path).map_err(|error| failed(&error))?;
    decode(&bytes).ok_or_else(|| failed(&"it is no text in UTF-8 or UTF-16: save it as UTF-8"))
}

/// A key as `rumour keygen` makes it.
pub(super) fn read_key(path: &Path, what: &str) -> Result<rumour::ClusterKey, Failure> {
    word(&read(path, what)?).parse().map_err(|error| Failure::failed(format!("{}: {error}", path.display())))
}

/// Tokens, one a line.
pub(super) fn read_tokens(path: &Path) -> Result<Vec<String>, Failure> {
    let tokens: Vec<String> = words(&read(path, "the tokens")?).map(str::to_owned).collect();
    match !tokens.is_empty() && tokens.iter().all(|token| token.bytes().all(|byte| byte.is_ascii_graphic())) {
        true => Ok(tokens),
        false => Err(Failure::failed(format!(
            "{} must hold tokens of ASCII without spaces, one a line: `rumour keygen` makes one",
            path.display()
        ))),
    }
}

/// Has a file that is made so be readable by its owner alone.
pub(super) fn private(options: &mut OpenOptions) -> &mut OpenOptions {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    options
}

pub(super) fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (units, rest) = bytes.as_chunks::<2>();
        let units = units.iter().map(|bytes| unit(*bytes));
        let text = char::decode_utf16(units).collect::<Result<String, _>>().ok();
        text.filter(|_| rest.is_empty())
    };
    match bytes {
        [0xEF, 0xBB, 0xBF, text @ ..] => String::from_utf8(text.to_vec()).ok(),
        [0xFF, 0xFE, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => utf16(text, u16::from_be_bytes),
        text => String::from_utf8(text.to_vec()).ok(),
    }
}

/// The one word that a file is to hold, without what is around it by habit.
pub(super) fn word(text: &str) -> &str {
    let text = text.trim();
    let quoted = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    quoted('"').or_else(|| quoted('\'')).map_or(text, str::trim)
}

/// The same for a file with a word in each line. What was commented out is none.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(['\r', '\n']).map(word).filter(|word| !word.is_empty() && !word.starts_with('#'))
}

/// Says so in the log if others than its owner may read a secret.
pub(super) fn warn_if_open(path: &Path, what: &str) {
    #[cfg(unix)]
    if let Ok(about) = std::fs::metadata(path)
        // A group is how root lends a secret to a service, as Kubernetes does.
        && about.mode() & if about.uid() == 0 { 0o004 } else { 0o044 } != 0
    {
        tracing::warn!(file = %path.display(), "others may read {what}: `chmod 600` keeps them out");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_what_it_says_however_it_was_saved() {
        let little: Vec<u8> = "\u{FEFF}clé\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = "\u{FEFF}clé\r\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in ["clé\r\n".as_bytes(), "\u{FEFF}clé\r\n".as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Some("clé\r\n"));
        }
        assert_eq!(decode(b"cl\xE9"), None);
        assert_eq!(decode(&little[..5]), None);
    }

    #[test]
    fn a_word_comes_without_what_is_around_it() {
        for text in ["open sesame\n", "\"open sesame\" \r\n", " 'open sesame'"] {
            assert_eq!(word(text), "open sesame");
        }
        assert_eq!((word("\""), word("'a\"")), ("\"", "'a\""));
    }
}
