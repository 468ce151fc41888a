//! Tests of the help and the manual page of `rumour run`.

use crate::support::{TempDir, assert_contains, printed_by, rumour};

const SCREEN_ROWS: usize = 24;
const SCREEN_COLUMNS: usize = 80;

#[test]
fn short_help_fits_two_screens_and_long_help_has_headings() {
    let dir = TempDir::new();
    let short = printed_by(&mut rumour(dir.path(), &["run", "-h"]));
    let rows: usize = short.lines().map(|line| line.len().div_ceil(SCREEN_COLUMNS).max(1)).sum();
    assert!(rows <= 2 * SCREEN_ROWS, "{rows} rows:\n{short}");
    assert_contains(&short, &["--name", "--key-file", "--seed"]);
    let long = printed_by(&mut rumour(dir.path(), &["run", "--help"]));
    assert_contains(&long, &["\nRedis port:\n", "\nSnapshots:\n", "--name", "--lua-step-limit"]);
}

#[test]
fn help_and_manual_page_state_the_cost_of_bbr() {
    let dir = TempDir::new();
    let help = printed_by(&mut rumour(dir.path(), &["run", "--help"]));
    printed_by(&mut rumour(dir.path(), &["man", "pages"]));
    let page = std::fs::read_to_string(dir.path().join("pages/rumour-run.1")).unwrap();
    for text in [help, page] {
        assert_contains(&text, &["experimental", "2.1 times"]);
    }
}
