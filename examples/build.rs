//! Writes each Rust example of the manual to a file of its own, which `tests/programs/manual.rs` includes and runs.
//!
//! The file is named after the page and the example's last function, as in `caching-load_user.rs`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

const FOLDERS: [&str; 2] = ["../docs/guides", "../docs/reference"];

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?).join("manual");
    // An example that the manual no longer has must not compile from an earlier build.
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    fs::create_dir(&out)?;

    let mut names = Vec::new();
    for folder in FOLDERS {
        println!("cargo::rerun-if-changed={folder}");
        for page in fs::read_dir(folder)? {
            let page = page?.path();
            if page.extension().is_some_and(|extension| extension == "md") {
                names.extend(write_examples(&page, &out)?);
            }
        }
    }
    Ok(fs::write(out.join("examples.txt"), names.join("\n"))?)
}

/// Writes the examples of one page into the folder `out`, and returns the names of their files.
fn write_examples(page: &Path, out: &Path) -> Result<Vec<String>, Box<dyn Error>> {
    let stem = page.file_stem().unwrap_or_default().to_string_lossy();
    let text = fs::read_to_string(page)?.replace("\r\n", "\n");
    let mut names = Vec::new();
    for code in text.split("```").filter_map(|block| block.strip_prefix("rust\n")) {
        // A whole file belongs to a crate outside the checkout, which `.ci/release manual/examples` builds.
        if code.lines().next().is_some_and(|line| line.ends_with(".rs")) {
            continue;
        }
        let function = last_function(code).ok_or_else(|| format!("an example in {stem} has no function"))?;
        let name = format!("{stem}-{function}.rs");
        if out.join(&name).exists() {
            return Err(format!("two examples in {stem} end with the function {function}").into());
        }
        fs::write(out.join(&name), code)?;
        names.push(name);
    }
    Ok(names)
}

fn last_function(code: &str) -> Option<&str> {
    let signature =
        code.lines().rev().find_map(|line| line.trim_start_matches("async ").strip_prefix("fn "))?;
    signature.split('(').next()
}
