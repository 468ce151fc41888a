//! Generates `docs/reference/commands.md` from the command table, the handlers' doc comments and the list of
//! unsupported commands.

use std::fmt::Write as _;

use super::COMMANDS;
use super::unsupported::{UNSUPPORTED, Unsupported};

/// The files with handlers of `RUMOUR.*` commands. A handler's doc comment begins with the syntax.
const HANDLERS: [&str; 6] = [
    include_str!("../commands/connection/consistency.rs"),
    include_str!("../commands/connection/route.rs"),
    include_str!("../commands/loading/mod.rs"),
    include_str!("../commands/serialization/export.rs"),
    include_str!("../commands/server/namespace.rs"),
    include_str!("../commands/strings/fence.rs"),
];

const HEAD: &str = "\
# RUMOUR.* commands

<!-- Generated from the code. To update: UPDATE_EXPECT=1 cargo test --workspace reference -->

These commands extend the [Redis commands](redis.md). The guides to [caching](../guides/caching.md), \
[consistency](../concepts/modes.md) and [namespaces](namespaces.md#namespaces) show how to use them.
";

const UNSUPPORTED_HEAD: &str = "
# Unsupported Redis commands

These commands fail with `unknown command` or `unknown subcommand`, followed by the reason.

| commands | reason |
| --- | --- |
";

fn doc_comment(name: &str) -> String {
    let start = format!("/// `{name}");
    let from_start = HANDLERS.into_iter().flat_map(str::lines).skip_while(|line| !line.starts_with(&start));
    let lines: Vec<_> = from_start.map_while(|line| line.strip_prefix("///")).map(str::trim).collect();
    assert!(lines.iter().any(|line| line.starts_with("Example: ")), "{name} lacks its syntax or an example");
    lines.join("\n")
}

#[test]
fn command_reference_is_current() {
    let mut page = HEAD.to_owned();
    let commands = COMMANDS.all().iter().filter(|command| command.name.starts_with("rumour."));
    for command in commands.flat_map(|&command| std::iter::once(command).chain(command.subcommands)) {
        if !command.subcommands.is_empty() || command.short_name() == "help" {
            continue;
        }
        let name = command.name.replace('|', " ").to_uppercase();
        let categories: Vec<_> = command.category_names().map(|category| format!("`{category}`")).collect();
        writeln!(page, "\n## {name}\n\n{}\n\n{}\n", command.summary, doc_comment(&name)).unwrap();
        writeln!(page, "- Time: {}\n- ACL categories: {}", command.complexity, categories.join(" ")).unwrap();
    }
    page += UNSUPPORTED_HEAD;
    for Unsupported { names, reason } in UNSUPPORTED {
        let names: Vec<_> = names.split(' ').map(|name| format!("`{}`", name.replace('|', " "))).collect();
        writeln!(page, "| {} | {reason} |", names.join(" ").to_uppercase()).unwrap();
    }
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md")]
        .assert_eq(&page);
}
