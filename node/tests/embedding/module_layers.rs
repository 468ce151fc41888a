//! Checks that modules import only from lower layers, so that the crate can be read bottom-up without forward
//! references.

use std::fs;
use std::path::{Path, PathBuf};

/// The layers, one per line, starting with the lowest. A module may import from earlier lines, but not from
/// its own line. Submodules belong to their parent's layer unless they are listed.
const LAYERS: &[&str] = &[
    "base",
    "cluster::slot groups",
    "cluster::slot_set store::invalidations caching::rate_limits caching::stale_values caching::tracked_keys",
    "caching::key_signals caching::waiters cluster::slot_runs",
    "store::disk caching::loads caching::near_copies caching::subscriptions",
    "caching::namespace",
    "cluster::placement source",
    "cluster::agreement cluster::membership",
    "cluster::configuration snapshot",
    "consensus progress",
    "caching cluster error store",
    "config report",
    "door replica",
    "codec peers",
    "services::dropped_pops",
    "services::invalidation services::locks services::rate_limits services::replication",
    "services::libraries services::long_scripts services::progress",
    "services::reads",
    "services::forwarding services::sync",
    "services::eviction services::loading services::removal services::routing services::tracking",
    "services::pubsub services::scripts services::waiting",
    "services::clients",
    "services",
    "engine",
    "rdb redis::config redis::protocol",
    "redis::acl redis::scripting",
    "redis::server_state",
    "redis::session",
    "redis::command",
    "redis::commands",
    "redis::command_table",
    "redis::execution",
    "redis::server",
    "admin cache redis",
    "layers runtime sessions",
    // These count as one module, because the builder creates the node.
    "builder+node",
    "settings",
    // The public modules of `lib.rs`, which contain only re-exports.
    "internals locks membership placement rate_limit values",
    "cli deprecated fuzzing lib main",
];

#[test]
fn modules_import_only_from_lower_layers() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut against = Vec::new();
    for file in rust_files(&source) {
        let module = module_of(file.strip_prefix(&source).expect("it is in there"));
        let is_for_tests = ["trials", "tests", "testing"].iter().any(|name| module.contains(name));
        if is_for_tests || module == "lib" {
            continue;
        }
        let layer = layer_of(&module).unwrap_or_else(|| panic!("{module} has no layer yet"));
        for import in imports(&fs::read_to_string(&file).expect("it is text")) {
            let Some(path) = resolve(&module, &import) else { continue };
            let owns_progress =
                ["progress", "replica::progress"].iter().any(|owner| module.starts_with(owner));
            if path.starts_with("progress::evidence") && !owns_progress {
                against.push(format!("{module} imports {path}; add a question to `Progress` instead"));
            }
            match layer_of(&path) {
                Some(other) if other.0 < layer.0 || other.1 == layer.1 => {}
                Some(_) => against.push(format!("{module} imports {path}, which is no lower")),
                None => against.push(format!("{module} imports {path} from where it is not defined")),
            }
        }
    }
    against.dedup();
    assert!(against.is_empty(), "{}", against.join("\n"));
}

#[test]
fn import_scanner_expands_groups_and_skips_comments_and_tests() {
    let text = "use crate::{a::b, c::{d, e}};\n// use crate::no;\nfn f() { super::g::h() }\n#[cfg(test)]\nmod tests { use crate::no; }";
    let found = imports(text);
    assert_eq!(found, ["crate::a::b", "crate::c::d", "crate::c::e", "super::g::h"]);
    assert_eq!(resolve("x::y", &found[0]).as_deref(), Some("a::b"));
    assert_eq!(resolve("x::y", &found[3]).as_deref(), Some("x::g::h"));
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder").flatten().map(|entry| entry.path());
    let (folders, files): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let files = files.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    files.chain(folders.iter().flat_map(|folder| rust_files(folder))).collect()
}

fn module_of(file: &Path) -> String {
    let path = file.with_extension("");
    let parts = path.iter().filter_map(|part| part.to_str()).filter(|part| *part != "mod");
    parts.collect::<Vec<_>>().join("::")
}

/// Resolves an import in `module` to a path from the crate root. Returns `None` if `super` leads to the crate
/// root.
fn resolve(module: &str, import: &str) -> Option<String> {
    if let Some(path) = import.strip_prefix("crate::") {
        return Some(path.to_owned());
    }
    let (mut within, mut path) = (module, import);
    while let Some(rest) = path.strip_prefix("super::") {
        within = within.rsplit_once("::").map_or("", |(parent, _)| parent);
        path = rest;
    }
    (!within.is_empty()).then(|| format!("{within}::{path}"))
}

/// Returns the number of a module's layer, and the group of modules that count as one with it.
fn layer_of(module: &str) -> Option<(usize, &'static str)> {
    let holds = |name: &str| module == name || module.starts_with(&format!("{name}::"));
    let entries = LAYERS
        .iter()
        .enumerate()
        .flat_map(|(number, layer)| layer.split(' ').map(move |names| (number, names)));
    // The longest matching name is the most specific.
    let held = entries.filter_map(|(number, names)| {
        let longest = names.split('+').filter(|name| holds(name)).map(str::len).max()?;
        Some((longest, number, names))
    });
    held.max().map(|(_, number, names)| (number, names))
}

/// Returns every path in a file that begins with `crate` or `super`, excluding comments and the test module.
fn imports(text: &str) -> Vec<String> {
    let text = text.find("#[cfg(test)]\nmod tests").map_or(text, |tests| &text[..tests]);
    let code: Vec<&str> = text.lines().map(|line| line.find("//").map_or(line, |at| &line[..at])).collect();
    let code = code.join("\n");
    let begins = |word| code.match_indices(word).map(|(at, _)| at);
    let mut paths = Vec::new();
    for at in begins("crate::").chain(begins("super::")) {
        let goes_on = code[..at].ends_with(|before: char| before.is_alphanumeric() || "_$:".contains(before));
        if !goes_on {
            expand("", &code[at..], &mut paths);
        }
    }
    paths
}

/// Parses a path into `paths`, expanding groups in braces. Returns the remaining text.
fn expand<'a>(before: &str, text: &'a str, paths: &mut Vec<String>) -> &'a str {
    let end = text.find(|c: char| !(c.is_alphanumeric() || "_:".contains(c))).unwrap_or(text.len());
    let (path, mut rest) = (format!("{before}{}", &text[..end]), &text[end..]);
    if !path.ends_with("::") || !rest.starts_with('{') {
        paths.push(path.trim_end_matches(':').to_owned());
        return rest;
    }
    loop {
        rest = rest[1..].trim_start();
        if !rest.starts_with('}') {
            rest = expand(&path, rest, paths).trim_start();
        }
        if !rest.starts_with(',') {
            return rest.strip_prefix('}').unwrap_or(rest);
        }
    }
}
