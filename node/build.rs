//! Finds the commit that is being built, for `rumour::COMMIT` and `rumour::VERSION`.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

const COMMIT_DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=RUMOUR_COMMIT");
    let given = env::var("RUMOUR_COMMIT").ok().filter(|commit| !commit.is_empty());
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    if let Some(commit) = given.or_else(commit_of_package).or_else(commit_of_checkout) {
        let is_hash = commit.bytes().all(|digit| digit.is_ascii_hexdigit());
        assert!(is_hash, "RUMOUR_COMMIT must be the hash of a commit, not {commit:?}");
        let commit = &commit[..commit.len().min(COMMIT_DIGITS)];
        println!("cargo::rustc-env=RUMOUR_BUILD_COMMIT={commit}");
        version = format!("{version} ({commit})");
    }
    println!("cargo::rustc-env=RUMOUR_BUILD_VERSION={version}");
}

/// `cargo package` records the commit in a small JSON file.
fn commit_of_package() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    json.split('"').skip_while(|part| *part != "sha1").nth(2).map(str::to_owned)
}

fn commit_of_checkout() -> Option<String> {
    // Watching the checkout recompiles the library after every commit, which only a build for others is worth.
    if env::var("PROFILE").ok()? != "release" {
        return None;
    }
    // A copy inside another project's repository must not report that project's commit.
    if git(&["rev-parse", "--show-prefix"])? != "node/" {
        return None;
    }
    // A checkout changes HEAD, and a commit appends to its log. Cargo would rebuild every time for a path that does not exist.
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
