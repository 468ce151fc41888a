//! Checks that modules import only from lower layers, so that the crate can be read bottom-up without forward
//! references.

use std::fs;
use std::path::{Path, PathBuf};

/// The layers, one per line, starting with the lowest. A module may import from earlier lines, but not from
/// its own line. Submodules belong to their parent's layer unless they are listed.
const LAYERS: &[&str] = &[
    "base",
    "cluster::slot",
    "cluster::slot_set",
    "cluster::slot_runs",
    "cluster::placement",
    "cluster::agreement cluster::gossip",
    "cluster::configuration",
    "cluster::lock_group",
    "cluster",
    "replica::consumer_groups replica::rate_limits replica::store::invalidations replica::tracking",
    "replica::key_signals replica::loads::stale_values replica::waiters",
    "replica::loads replica::store::disk replica::tracking::near_copies replica::tracking::subscriptions",
    "replica::namespace",
    "replica::source",
    "replica::snapshot",
    "replica::progress",
    "replica::crdt_actors replica::error replica::hyperloglog_estimates replica::store replica::update_turns",
    "replica::config replica::report",
    // `state`, `clock` and `outbox`, which count as one module.
    "replica",
    "protocols::peers",
    "protocols::dropped_pops",
    "protocols::invalidation protocols::locks protocols::rate_limits protocols::replication",
    "protocols::libraries protocols::long_scripts protocols::progress",
    "protocols::reads",
    "protocols::anti_entropy protocols::forwarding",
    "protocols::eviction protocols::loading protocols::removal protocols::routing protocols::tracking",
    "protocols::pubsub protocols::scripts protocols::waiting",
    "protocols::clients",
    "protocols",
    "engine",
    "ports::common",
    "ports::redis::config ports::redis::protocol ports::redis::rdb",
    "ports::redis::acl ports::redis::scripting",
    "ports::redis::server_state",
    "ports::redis::session",
    "ports::redis::command",
    "ports::redis::commands",
    "ports::redis::command_table",
    "ports::redis::execution",
    "ports::redis::server",
    "ports::admin ports::redis",
    "ports",
    "api::codec",
    "api::cache",
    "api::web",
    "api",
    "runtime",
    // These count as one module, because the builder creates the node.
    "runtime::builder+runtime::node",
    "server::settings",
    "server",
    // The public modules of `lib.rs`, which contain only re-exports.
    "internals locks membership placement rate_limit values",
    "fuzzing",
];

fn source() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// The tree lists the files of the crate's root, and then the folders from the highest to the lowest.
#[test]
fn architecture_page_shows_the_folders_in_the_order_of_their_layers() {
    let page = fs::read_to_string(source().join("../../docs/internals/architecture.md")).expect("it is text");
    let tree = page.lines().skip_while(|line| *line != "node/src/").skip(1).take_while(|line| *line != "```");
    // Entries are indented by two spaces, and their contents further.
    let entries = tree.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let mut shown = Vec::from_iter(entries.filter(|name| !name.is_empty()));

    let folder_of = |layer: &'static str| layer.split([':', ' ']).next().unwrap_or(layer);
    let mut folders = Vec::from_iter(LAYERS.iter().rev().copied().map(folder_of));
    folders.retain(|folder| source().join(folder).is_dir());
    folders.dedup();
    assert_eq!(Vec::from_iter(shown.iter().filter_map(|name| name.strip_suffix('/'))), folders);

    let present = fs::read_dir(source()).expect("a folder").flatten();
    let mut present = Vec::from_iter(present.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    present.sort();
    shown.iter_mut().for_each(|name| *name = name.trim_end_matches('/'));
    shown.sort_unstable();
    assert_eq!(shown, present);
}

#[test]
fn modules_import_only_from_lower_layers() {
    let source = source();
    let mut against = Vec::new();
    for file in rust_files(&source) {
        let module = module_of(file.strip_prefix(&source).expect("it is in there"));
        let is_for_tests = ["trials", "tests", "testing"].iter().any(|name| module.contains(name));
        // The program is a crate of its own, which sees only the library's public paths.
        let is_program = ["server::main", "server::cli"].iter().any(|name| module.starts_with(name));
        if is_for_tests || is_program || module == "lib" {
            continue;
        }
        let layer = layer_of(&module).unwrap_or_else(|| panic!("{module} has no layer yet"));
        for import in imports(&fs::read_to_string(&file).expect("it is text")) {
            let Some(path) = resolve(&module, &import) else { continue };
            let owns_progress = ["replica::progress", "replica::state::removal"]
                .iter()
                .any(|owner| module.starts_with(owner));
            if path.starts_with("replica::progress::evidence") && !owns_progress {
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
fn timeouts_of_protocols_derive_from_the_table() {
    let mut own = Vec::new();
    for file in rust_files(&source().join("protocols")) {
        let text = fs::read_to_string(&file).expect("it is text");
        let constants = text.lines().filter_map(|line| line.split_once(": Duration = Duration::from_"));
        for (name, _) in constants {
            if ["TIMEOUT", "PATIENCE", "STALL"].iter().any(|word| name.ends_with(word)) {
                own.push(format!("{}: {name}", file.display()));
            }
        }
    }
    assert!(own.is_empty(), "derive these from a constant in base/timeouts.rs: {own:#?}");
}

#[test]
fn library_uses_only_locks_whose_order_is_checked() {
    let source = source();
    for file in rust_files(&source) {
        let module = module_of(file.strip_prefix(&source).expect("it is in there"));
        // `base` builds the checked locks, and the program cannot see them.
        let is_exempt = ["base::", "server::cli"].iter().any(|name| module.starts_with(name))
            || ["trials", "tests", "testing"].iter().any(|name| module.contains(name));
        let text = fs::read_to_string(&file).expect("it is text");
        let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
        assert!(
            is_exempt || !code.contains("parking_lot"),
            "{module} must take its locks from `base::lock_order`"
        );
    }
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
