//! `rumour-sim list`: the example files for people, and the built-in scenarios for scripts.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use rumour_sim::scenario;
use rumour_sim::study::Study;
use serde::Serialize;

use super::output::{print_json, program, say};

/// The folder of the example files, relative to the root of a checkout.
const CHECKOUT_FOLDER: &str = "sim/scenarios";
/// The folder of the example files, relative to the root of a release archive.
const ARCHIVE_FOLDER: &str = "share/doc/rumour/scenarios";

#[derive(Serialize)]
struct BuiltIn {
    name: &'static str,
    nodes: usize,
    summary: &'static str,
}

pub(super) fn list(json: bool, all: bool) {
    if json {
        print_json(&Vec::from_iter(built_in()));
    } else if all {
        print_examples();
        say!("\nBuilt-in scenarios, which test rumour itself:");
        print_built_in();
    } else if std::io::stdout().is_terminal() {
        print_examples();
        say!("\n`{} list --all` adds the built-in scenarios, which test rumour itself.", program());
    } else {
        // Scripts take the first word of every line for the name of a built-in scenario.
        print_built_in();
    }
}

fn built_in() -> impl Iterator<Item = BuiltIn> {
    scenario::all().iter().map(|one| BuiltIn {
        name: one.name,
        nodes: one.nodes_default,
        summary: one.summary,
    })
}

fn print_built_in() {
    for BuiltIn { name, nodes, summary } in built_in() {
        say!("{name:<12} {nodes:>3} nodes  {summary}");
    }
}

fn print_examples() {
    let examples = find_examples();
    let Some(width) = examples.iter().map(|(path, _)| path.chars().count()).max() else {
        say!("No example files were found here.");
        say!("They are in {CHECKOUT_FOLDER} of a checkout, and in {ARCHIVE_FOLDER} of a release archive.");
        return;
    };
    say!("Example scenario files:");
    for (path, study) in &examples {
        say!("{path:<width$}  {}", study.name());
    }
    say!(
        "\nRun one with `{} run FILE --report report.html`, or copy it to describe your cluster.",
        program()
    );
}

/// Returns the examples of the checkout in the working directory, or else those installed with this program.
fn find_examples() -> Vec<(String, Study)> {
    let examples = read_examples(Path::new(CHECKOUT_FOLDER));
    if !examples.is_empty() {
        return examples;
    }
    installed_folder().map_or_else(Vec::new, |folder| read_examples(&folder))
}

fn installed_folder() -> Option<PathBuf> {
    let executable = std::env::current_exe().ok()?;
    let root = executable.parent()?.parent()?;
    Some(root.join(ARCHIVE_FOLDER))
}

/// Returns the valid scenario files of a folder, with their paths.
fn read_examples(folder: &Path) -> Vec<(String, Study)> {
    let Ok(entries) = std::fs::read_dir(folder) else { return Vec::new() };
    let mut paths = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    // Without the extension, a file sorts before its variants, whose titles refer to it.
    paths.sort_by_key(|path| path.with_extension(""));
    paths.iter().filter_map(|path| Some((path.display().to_string(), Study::read(path).ok()?))).collect()
}
