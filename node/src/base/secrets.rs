//! Keeps secrets out of messages that quote a setting.
//!
//! The `rumour` binary shares this with the library. It is not part of the public API.

use std::path::Path;

use super::text;

/// The text that replaces a secret.
pub const MASK: &str = "***";

const KEY_PREFIX: &str = "rumour-key-";
/// Fewer digits after the prefix may be part of a name, as in `rumour-key-2024.txt`.
const KEY_DIGITS_MIN: usize = 16;
/// The endings of the parameters that hold a secret in the query of a URL.
const PARAMETERS: [&str; 5] = ["password=", "secret=", "token=", "key=", "signature="];
const FILE_EXTENSIONS: [&str; 9] = ["acl", "cer", "conf", "crt", "key", "pem", "token", "toml", "txt"];

/// Masks the secrets that have a known form: cluster keys, PEM blocks, and the credentials in addresses.
#[must_use]
pub fn redact(message: &str) -> String {
    without_pem(message)
        .split_inclusive(char::is_whitespace)
        .map(|word| without_keys(&without_login(&without_parameters(word))))
        .collect()
}

/// Returns whether the value of a setting that takes a file is evidently a path. Any other value may be the
/// file's contents, such as a password, which no form gives away.
#[must_use]
pub fn is_evidently_path(value: &Path) -> bool {
    // The root proves nothing, because Base64 may begin with a slash.
    if value.ancestors().any(|path| path.parent().is_some() && path.exists()) {
        return true;
    }
    let name = value.to_string_lossy().to_lowercase();
    let Some((stem, extension)) = name.trim_matches(text::is_blank).rsplit_once('.') else { return false };
    FILE_EXTENSIONS.contains(&extension) && stem.chars().all(|c| c.is_alphanumeric() || "/._-~".contains(c))
}

fn without_pem(message: &str) -> String {
    let Some((before, block)) = message.split_once("-----BEGIN") else { return message.to_owned() };
    let last_block = block.rsplit("-----BEGIN").next().unwrap_or_default();
    let end = last_block.split_once("-----END").and_then(|(_, label)| label.split_once("-----"));
    format!("{before}{MASK}{}", end.map_or("", |(_, after)| after))
}

/// Masks `user:password` in a URL, or the password in `user:password@host`.
fn without_login(word: &str) -> String {
    let Some((login, host)) = word.rsplit_once('@') else { return word.to_owned() };
    match login.split_once(':') {
        Some((scheme, rest)) if rest.starts_with("//") => format!("{scheme}://{MASK}@{host}"),
        Some((user, _)) => format!("{user}:{MASK}@{host}"),
        None => word.to_owned(),
    }
}

/// Masks a word from its first secret parameter on, except for the punctuation of the message.
fn without_parameters(word: &str) -> String {
    let lower = word.to_ascii_lowercase();
    // Elsewhere only connection strings have parameters, and `key=1` may be a folder.
    let names: &[&str] = if word.contains('?') { &PARAMETERS } else { &["password="] };
    let starts = names.iter().filter_map(|name| Some(lower.find(name)? + name.len()));
    let Some(start) = starts.min() else { return word.to_owned() };
    let end = word.trim_end().trim_end_matches(['"', '\'', ':']).len();
    format!("{}{MASK}{}", &word[..start], &word[end..])
}

fn without_keys(word: &str) -> String {
    let mut parts = word.split(KEY_PREFIX);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let after = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric());
        if part.len() - after.len() >= KEY_DIGITS_MIN {
            shown.extend([KEY_PREFIX, MASK, after]);
        } else {
            shown.extend([KEY_PREFIX, part]);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secret_is_masked() {
        for (message, expected) in [
            ("seed \"redis://u:p@s/s@h:1\": no", "seed \"redis://***@h:1\": no"),
            ("'u:p@h' or 'https://token@h'", "'u:***@h' or 'https://***@h'"),
            ("\"http://h/?a=1&API_KEY=é&b\": no", "\"http://h/?a=1&API_KEY=***\": no"),
            ("host=h password=p port=1", "host=h password=*** port=1"),
            ("http://h/?password=p@ss no", "http://h/?password=*** no"),
            ("/a/rumour-key-0123456789abcdef: no", "/a/rumour-key-***: no"),
            ("'-----BEGIN A-----\nb\n-----END A-----' found", "'***' found"),
            ("'-----BEGIN A-----\nb\n-----END A-----\n-----BEGIN C-----\nd", "'***"),
        ] {
            assert_eq!(redact(message), expected);
        }
        let harmless =
            "`rumour-key-` rumour-key-2024.txt ~a:* +@all http://[::1]:80/a s3://a/key=1 /mnt/a@b: é\n";
        assert_eq!(redact(harmless), harmless);
    }
}
