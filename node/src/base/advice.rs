//! Formats the commands that messages recommend, so that an operator can paste them into a shell.

use std::fmt::Display;

/// Returns `text` as one word of a POSIX shell.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.:/".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Lists a command once for each argument. They are not chained, because the operator must decide on each.
pub(crate) fn command_for_each(command: &str, arguments: impl IntoIterator<Item = impl Display>) -> String {
    let words = arguments.into_iter().map(|argument| shell_word(&argument.to_string()));
    Vec::from_iter(words.map(|word| format!("`{command} {word}`"))).join(", ")
}

pub(crate) fn forget_each(nodes: impl IntoIterator<Item = impl Display>) -> String {
    command_for_each("rumour forget", nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_where_a_shell_would_interpret_them() {
        assert_eq!(
            forget_each(["cache-1", "[::1]:7470"]),
            "`rumour forget cache-1`, `rumour forget '[::1]:7470'`"
        );
        assert_eq!(["", "a b", "$HOME", "it's"].map(shell_word), ["''", "'a b'", "'$HOME'", r"'it'\''s'"]);
    }
}
