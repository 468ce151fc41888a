//! Generates `docs/reference/settings.md` from the flags of `rumour run`.

use std::fmt::Write as _;

use clap::{Args, Command};

use super::RunArgs;

const HEAD: &str = "\
# Settings

<!-- Generated from the code. To update: UPDATE_EXPECT=1 cargo test --workspace reference -->

Each setting of `rumour run` has a flag, an environment variable and a key in `rumour.toml`, in this order \
of [precedence](../operate/configuring.md). [Namespaces](namespaces.md#namespaces) and [sources](../guides/sources.md) \
are tables that only the file has.

Whitespace around a value is ignored, except in a path from a flag or a variable. Keywords and units may be in \
upper case, but most settings refuse a time such as `5M`, because it could mean minutes or months. Commas or spaces separate the entries of a list. \
`rumour config check` warns about values that probably do not mean what you intend.

| flag, variable and key | meaning | default |
| --- | --- | --- |
";

#[test]
fn settings_reference_is_current() {
    let mut page = HEAD.to_owned();
    for arg in RunArgs::augment_args(Command::new("run")).get_arguments() {
        let takes_value = arg.get_action().takes_values();
        let value = arg.get_value_names().filter(|_| takes_value).map(|names| format!(" {}", names[0]));
        let mut names = vec![
            format!("--{}{}", arg.get_long().unwrap(), value.unwrap_or_default()),
            arg.get_env().unwrap().to_string_lossy().into_owned(),
        ];
        names.extend((arg.get_id() != "config").then(|| arg.get_id().to_string()));
        let help = arg.get_help().unwrap().to_string();
        let (meaning, default) = help.split_once(" [default: ").unwrap_or((&help, ""));
        let mut meaning = meaning.to_owned();
        let values: Vec<_> =
            arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        if takes_value && !values.is_empty() && !arg.is_hide_possible_values_set() {
            write!(meaning, " (`{}`)", values.join("`, `")).unwrap();
        }
        let cells =
            [format!("`{}`", names.join("`<br>`")), meaning, default.trim_end_matches(']').to_owned()];
        writeln!(page, "| {} |", cells.map(|cell| cell.replace('|', r"\|")).join(" | ")).unwrap();
    }
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/settings.md")]
        .assert_eq(&page);
}
