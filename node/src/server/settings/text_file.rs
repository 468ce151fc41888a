//! Reads hand-written text files: UTF-8, or UTF-16 with a byte order mark.

use std::fs::{File, OpenOptions};
use std::io::Read;
#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rumour_transport::ClusterKey;

use super::SettingsError;
use crate::base::{secrets, text};

/// The size of the largest file that is read. A larger one was named by mistake.
const BYTES_LIMIT: u64 = 16 << 20;

/// Reads a file as text. `what` describes its contents in error messages.
pub fn read(path: &Path, what: &str) -> Result<String, SettingsError> {
    read_or_advise(path, what, "save the file as UTF-8")
}

/// Reads a file with certificates or a private key.
pub fn read_pem(path: &Path, what: &str) -> Result<String, SettingsError> {
    let advice = "give a PEM file; convert a binary certificate with `openssl x509 -inform der`, a key with \
                  `openssl pkey -inform der`, and a bundle with `openssl pkcs12 -nodes`";
    read_or_advise(path, what, advice)
}

fn read_or_advise(path: &Path, what: &str, advice: &str) -> Result<String, SettingsError> {
    let failed = |error: &dyn std::fmt::Display| {
        SettingsError::failed(if secrets::is_evidently_path(path) {
            format!("cannot read {what} from {}: {error}", path.display())
        } else {
            format!(
                "cannot read {what}: {error}; give the path of a file, not its contents (the value is not \
                 shown, because it may be a secret)"
            )
        })
    };
    let note = || {
        let name = path.to_string_lossy();
        let spaces =
            if name.trim().len() < name.len() { "; the path begins or ends with whitespace" } else { "" };
        format!("{spaces}{}", text::look_alike_note(&name))
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_LIMIT + 1).read_to_end(&mut bytes))
        .map_err(|error| failed(&format_args!("{error}{}", note())))?;
    if bytes.len() as u64 > BYTES_LIMIT {
        return Err(failed(&format_args!(
            "it is larger than {} MiB; is this the right file?",
            BYTES_LIMIT >> 20
        )));
    }
    let text = decode(&bytes).map_err(|line| {
        failed(&format_args!(
            "line {line} is not text in UTF-8, or in UTF-16 with a byte order mark: {advice}"
        ))
    })?;
    // A comment would swallow the line after it.
    match first_line_with(&text, |c| c == '\r') {
        Some(line) => {
            Err(failed(&format_args!("line {line} has a lone carriage return: end lines with LF or CRLF")))
        }
        None => Ok(text),
    }
}

/// Reads a file that holds exactly one key, in the format of `rumour keygen`.
pub fn read_key(path: &Path, what: &str) -> Result<ClusterKey, SettingsError> {
    match read_keys(path, what)? {
        (key, others) if others.is_empty() => Ok(key),
        _ => {
            Err(SettingsError::failed(format!("{} contains several keys: keep only {what}", path.display())))
        }
    }
}

/// Reads a file of keys. Returns the first key and the keys on the following lines.
pub fn read_keys(path: &Path, what: &str) -> Result<(ClusterKey, Vec<ClusterKey>), SettingsError> {
    let parse =
        |(line, word): (usize, &str)| word.parse().map_err(|error| invalid_secret(path, line, word, error));
    let text = read(path, what)?;
    let mut words = words(&text);
    Ok((parse(words.next().unwrap_or((1, "")))?, words.map(parse).collect::<Result<_, _>>()?))
}

/// Reads a file with one token per line.
pub fn read_tokens(path: &Path) -> Result<Vec<String>, SettingsError> {
    let parse = |(line, word): (usize, &str)| {
        if word.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(word.to_owned())
        } else {
            Err(invalid_secret(
                path,
                line,
                word,
                "a token must be ASCII without spaces, on a line of its own",
            ))
        }
    };
    let tokens: Vec<String> = words(&read(path, "the token file")?).map(parse).collect::<Result<_, _>>()?;
    if tokens.is_empty() {
        Err(SettingsError::failed(format!(
            "{} contains no token: create one with `rumour keygen`",
            path.display()
        )))
    } else {
        Ok(tokens)
    }
}

/// Returns the error for an invalid key or token. The message does not quote `word`, which is a secret.
fn invalid_secret(path: &Path, line: usize, word: &str, problem: impl std::fmt::Display) -> SettingsError {
    SettingsError::failed(format!("{} line {line}: {problem}{}", path.display(), text::look_alike_note(word)))
}

/// Makes a file created with `options` readable only by its owner.
pub fn private(options: &mut OpenOptions) -> &mut OpenOptions {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    options
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The error is the number of the first line that is not text.
fn decode(bytes: &[u8]) -> Result<String, usize> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a mark is valid UTF-8 with NULs, which would end up in a password.
    match first_line_with(&text, |c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER) {
        Some(line) => Err(line),
        None => Ok(text.into_owned()),
    }
}

/// Returns the number of the first line that has such a character.
fn first_line_with(text: &str, is_sought: impl Fn(char) -> bool) -> Option<usize> {
    text.lines().position(|line| line.contains(&is_sought)).map(|index| index + 1)
}

/// Returns the single value in a file, without surrounding spaces and quotes.
pub fn word(file: &str) -> &str {
    let word = file.trim_matches(text::is_blank);
    let quoted = |quote: char| word.strip_circumfix(quote, quote);
    let typographic = || word.strip_circumfix(text::is_typographic_quote, text::is_typographic_quote);
    quoted('"').or_else(|| quoted('\'')).or_else(typographic).unwrap_or(word)
}

/// Returns the keys or tokens in a file with their line numbers, skipping empty lines and comments.
fn words(file: &str) -> impl Iterator<Item = (usize, &str)> {
    let words = file.lines().map(|line| word(line).trim_matches(text::is_blank));
    (1..).zip(words).filter(|(_, word)| !word.is_empty() && !word.starts_with('#'))
}

/// Logs a warning if a secret file is readable by users other than its owner.
#[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix has these permissions"))]
pub fn warn_if_open(path: &Path, what: &str) {
    #[cfg(unix)]
    if let Ok(about) = std::fs::metadata(path)
        // Allow group access to root-owned files: that is how root shares a secret with a service, as
        // Kubernetes does.
        && about.mode() & if about.uid() == 0 { 0o004 } else { 0o044 } != 0
    {
        tracing::warn!(
            file = %path.display(),
            "other users can read {what}: restrict access with `chmod 600`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_decode_to_the_same_text() {
        let little: Vec<u8> = "\u{FEFF}clé\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = "\u{FEFF}clé\r\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in ["clé\r\n".as_bytes(), "\u{FEFF}clé\r\n".as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Ok("clé\r\n"));
        }
        assert_eq!(decode(b"\ncl\xE9"), Err(2));
        assert_eq!(decode(b"a\0b\0"), Err(1));
        assert_eq!(decode(&little[..5]), Err(1));
    }

    #[test]
    fn word_strips_surrounding_quotes_and_whitespace() {
        for text in ["open sesame\n", "\"open sesame\" \r\n", " 'open sesame'"] {
            assert_eq!(word(text), "open sesame");
        }
        assert_eq!((word("\""), word("'a\"")), ("\"", "'a\""));
    }
}
