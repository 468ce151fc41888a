//! Runs the example programs and the examples of the manual, and checks their output.

mod manual;
#[path = "../../../node/tests/support/mod.rs"]
mod shared;

use std::process::Command;

use shared::process::printed_by;

#[test]
fn embed() {
    let output = printed_by(&mut Command::new(env!("CARGO_BIN_EXE_embed")));
    assert!(output.contains("session 42 belongs to ada"), "{output}");
    assert!(output.contains("the first request got it: true, the second: false"), "{output}");
}

#[test]
fn two_regions() {
    let output = printed_by(&mut Command::new(env!("CARGO_BIN_EXE_two_regions")));
    assert!(output.contains("oregon sees 1.20"), "{output}");
}

#[test]
fn cart() {
    let output = printed_by(&mut Command::new(env!("CARGO_BIN_EXE_cart")));
    assert!(output.contains(r#"frankfurt has ["apples", "bread", "milk"]"#), "{output}");
    assert!(output.contains(r#"oregon has ["bread", "tea"]"#), "{output}");
    assert!(output.contains(r#"healed, both have ["apples", "bread", "tea"]"#), "{output}");
}

#[test]
fn fencing() {
    let output = printed_by(&mut Command::new(env!("CARGO_BIN_EXE_fencing")));
    assert!(output.contains("is refused") && output.contains("the balance is 150"), "{output}");
}

#[test]
fn model_router() {
    let output = printed_by(Command::new(env!("CARGO_BIN_EXE_model_router")).args([
        "--seconds",
        "0.5",
        "--clients",
        "4",
    ]));
    for phase in ["all is well", "opal became dearer", "osaka died"] {
        let line = output.lines().find(|line| line.starts_with(phase)).unwrap_or_else(|| panic!("{output}"));
        let fields: Vec<&str> = line[phase.len()..].split_whitespace().collect();
        assert!(fields[0].parse::<u64>().is_ok_and(|rate| rate > 0) && fields[4] == "0", "{line}");
    }
    assert!(output.lines().any(|line| line.starts_with("decision:")), "{output}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres() {
    let database = shared::postgres::Postgres::start();
    database.sql("CREATE TABLE users (id bigint PRIMARY KEY, name text, stamp bytea); INSERT INTO users VALUES (1, 'ada')");
    let output = printed_by(Command::new(env!("CARGO_BIN_EXE_postgres")).args([database.url()]));
    assert!(output.contains("ada"), "{output}");
    assert_eq!(database.sql("SELECT name FROM users WHERE id = 2").trim(), "bob");
}
