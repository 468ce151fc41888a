//! `rumour status` in a pseudo-terminal.

use super::top::{open_terminal, wait_text};
use crate::support::{Node, PATIENCE, Process, Spec, TempDir, assert_contains, keygen};

/// Runs a command at a terminal, and returns its output once that contains `last`.
#[track_caller]
fn at_terminal(node: &Node, args: &[&str], last: &str) -> String {
    let (user, program) = open_terminal();
    let mut command = node.admin_command(args);
    command.stdout(program.try_clone().unwrap());
    let mut process = Process::spawn(&mut command);
    let text = wait_text(&user, last);
    assert!(process.wait_end(PATIENCE).success(), "{text}");
    text
}

#[test]
fn status_at_a_terminal_has_one_verdict_and_no_internal_counters() {
    let dir = TempDir::new();
    let seed = Spec::keyed(&dir, "a").with("--max-memory", "100mb").serve();
    let stranger = Spec::new(&dir, "b", &keygen(&dir, "other.key")).seed(seed.spec.peer()).start();
    seed.wait_member(PATIENCE);
    stranger.wait_status(PATIENCE, |status| {
        status["verdict"]["cause"].as_str().is_some_and(|cause| cause.contains("check the cluster key"))
    });

    let refused = at_terminal(&stranger, &["status"], "--verbose");
    assert!(refused.starts_with("UNAVAILABLE"), "{refused}");
    let serving = at_terminal(&seed, &["status"], "--verbose");
    assert_contains(&serving, &["B of 100.0 MB"]);
    for word in ["healthy", "strays", "stubs", "peer's word", " bytes"] {
        assert!(!refused.contains(word) && !serving.contains(word), "{word} in\n{refused}\n{serving}");
    }

    assert_contains(&at_terminal(&seed, &["status", "--verbose"], "incarnation"), &["strays", "stubs"]);
    let piped = String::from_utf8(seed.run(&["status"]).stdout).unwrap();
    assert_contains(&piped, &["a in cluster rumour: ", "strays", "bytes, 100000000 at most"]);
}
