use rumour::admin::Overview;
use serde_json::json;
use unicode_width::UnicodeWidthStr;

use super::screen::{explained_verdict_lines, render};

fn crowded() -> Overview {
    let member = |number: u32| {
        json!({
            "node": format!("a-long-name-of-a-stateful-set-{number}"), "state": "down", "addr": "", "slots": 1,
            "zone": "東京\x1b[2J\n".repeat(4), "problem": "unreachable",
        })
    };
    let warning = json!({ "cause": "a long cause ".repeat(9), "action": "東".repeat(90) });
    let overview = json!({
        "cluster": "東京".repeat(30), "node": "a", "at_ms": 0,
        "verdict": { "health": "degraded", "may_fail": 2, "margins": { "quorums": 1, "locks": null } },
        "warnings": vec![warning; 9],
        "members": Vec::from_iter((0..40).map(member)),
        "slots": { "complete": 0, "short": 0, "ownerless": 0, "copies_min": 3, "moving": false },
        "samples": [], "events": [], "conflicts": {},
    });
    serde_json::from_str(&overview.to_string()).unwrap()
}

#[test]
fn view_fits_every_size() {
    let overview = crowded();
    for width in [1, 2, 3, 21, 40, 79, 80, 300] {
        for height in [1, 2, 9, 24, 200] {
            let lines = render(&overview, Some("no answer"), width, height);
            assert!(lines.len() <= height);
            for line in lines {
                assert!(line.width() <= width && !line.contains(char::is_control), "{width}: {line:?}");
            }
        }
    }
}

#[test]
fn small_screen_keeps_the_verdict_and_the_first_members() {
    let screen = render(&crowded(), None, 80, 24).join("\n");
    for text in [
        "(q quits)",
        "Quorums survive 1 failure. Locks are unavailable.",
        "see `rumour status`",
        "set-4 down",
        "unreachable",
        "and 35 more lines: see `rumour members`",
    ] {
        assert!(screen.contains(text), "no {text} in\n{screen}");
    }
}

#[test]
fn pipe_gets_everything() {
    let screen = render(&crowded(), None, usize::MAX, usize::MAX).join("\n");
    assert!(screen.contains("a-long-name-of-a-stateful-set-39"));
    assert!(!screen.contains('…'));
}

#[test]
fn status_at_a_terminal_says_what_each_margin_protects() {
    let verdict = r#"{"health": "healthy", "may_fail": 2, "margins": {"quorums": 1, "locks": 1}}"#;
    let lines = Vec::from_iter(explained_verdict_lines(&serde_json::from_str(verdict).unwrap()));
    assert_eq!(
        lines,
        ["HEALTHY", "Keys survive 2 failures. Quorums survive 1 failure. Locks survive 1 failure."]
    );
}
