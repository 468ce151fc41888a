//! The advice that several messages share, and its commands in a form that an operator can paste into a shell.

use std::fmt::Display;

/// Follows all advice that needs a restart. A node that restarts while it is cut off loses the writes that it has
/// answered meanwhile.
pub(crate) const ROLLING_RESTART: &str = "Restart only while all members are connected, one node at a time, \
    and wait for `rumour health --ready` on each.";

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

/// Returns what to do about unreachable nodes. A node cannot distinguish a dead peer from one that is cut off and
/// holds the only copy of some writes, so the operator must check that first.
pub(crate) fn bring_back(nodes: &[impl Display]) -> String {
    let commands = forget_each(nodes);
    match nodes {
        [one] => format!(
            "If {one} is running, fix the network and restart nothing. If it is dead, start it under the same \
             name, with seeds. Only if it cannot be started, continue without it: {commands}."
        ),
        _ => format!(
            "If those nodes are running, fix the network and restart nothing. Start those that are dead under \
             the same names, with seeds. Forget only those that cannot be started: {commands}."
        ),
    }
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
