//! Completes the commands that a node recommends, so that they reach the node that `status` or `top` has asked.

use rumour::admin::Overview;
use rumour::internals::shell_word;

use super::args::AdminArgs;

/// The recommended commands that the asked node can run. The others concern the node that the message names.
const COMMANDS: [&str; 5] = [
    "rumour config-history",
    "rumour forget ",
    "rumour locks",
    "rumour maintenance ",
    "rumour snapshot create",
];

/// The flags that select a node, quoted for a shell.
pub(super) struct AdminFlags(Vec<String>);

impl AdminFlags {
    pub(super) fn new(args: &AdminArgs) -> Self {
        let (certificate, key) = args.client.files().unzip();
        let files = [
            ("--token-file", args.token_file.as_deref()),
            ("--admin-ca-file", args.admin_ca_file.as_deref()),
            ("--client-cert-file", certificate),
            ("--client-key-file", key),
        ];
        let files = files.into_iter().filter_map(|(flag, file)| Some((flag, file?.display().to_string())));
        let given = args.admin.iter().map(|admin| ("--admin", admin.clone())).chain(files);
        Self(given.map(|(flag, value)| format!("{flag}={}", shell_word(&value))).collect())
    }

    /// Appends the flags to the commands that `text` has in backticks.
    pub(super) fn add_to(&self, text: &str) -> String {
        let parts = text.split('`').enumerate().map(|(index, part)| {
            // A snapshot with a number may be on another node.
            let is_for_node =
                part == "rumour snapshot restore" || COMMANDS.iter().any(|command| part.starts_with(command));
            let is_command = index % 2 == 1 && is_for_node;
            if is_command && !self.0.is_empty() {
                format!("{part} {}", self.0.join(" "))
            } else {
                part.to_owned()
            }
        });
        Vec::from_iter(parts).join("`")
    }

    /// Appends the flags to the commands in the verdict and the warnings.
    pub(super) fn add_to_overview(&self, overview: &mut Overview) {
        for text in [&mut overview.verdict.cause, &mut overview.verdict.action].into_iter().flatten() {
            *text = self.add_to(text);
        }
        for warning in &mut overview.warnings {
            warning.action = self.add_to(&warning.action);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_added_to_the_commands_for_the_asked_node() {
        let text = "See `rumour status` there, or run `rumour forget c`.";
        assert_eq!(AdminFlags(Vec::new()).add_to(text), text);
        assert_eq!(
            AdminFlags(vec!["--admin=b".to_owned()]).add_to(text),
            "See `rumour status` there, or run `rumour forget c --admin=b`."
        );
    }
}
