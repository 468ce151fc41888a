//! Tests what the report of a scenario file shows, and what it explains.

use rumour_sim::study::{Comparison, Study};

/// Every read is answered at once, and misses.
const ONLY_MISSES: &str = "duration = '2s'\n[[nodes]]\n[[workloads]]\nkeys = 5\nwrites = 0\npreload = false";

/// Two nodes write one key faster than they can replicate it.
const CONTENDED: &str = "duration = '2s'\n[[nodes]]\ncount = 2\n[[links]]\ndelay = '50ms'\n\
    [[workloads]]\nkeys = 1\nrate = 40\nwrites = 1";

fn study(text: &str) -> Study {
    Study::parse("test", text).unwrap()
}

#[test]
fn empty_charts_are_named_instead_of_drawn() {
    let html = study(ONLY_MISSES).run(1).unwrap().html();
    for (title, value) in [("Availability", "100 %"), ("Latency", "0 ms"), ("Bytes between zones", "0 B")] {
        assert!(!html.contains(&format!("<b>{title}</b>")), "{title} is drawn");
        assert!(html.contains(&format!("{title} at {value}")), "{title} is not named");
    }
    assert!(html.contains("<b>Hit ratio</b>"), "a share that stays at 0 % is a finding");
}

#[test]
fn conflicts_are_distinguished_from_lost_writes() {
    let note = "They are not in lost_writes";
    let sweep = |text: &str| study(text).sweep(1..2, 1).unwrap();
    let comparison = Comparison { first: sweep(ONLY_MISSES), second: sweep(CONTENDED) };
    assert!(comparison.to_string().contains(note), "{comparison}");
    assert!(comparison.second.to_string().contains(note), "{}", comparison.second);
    assert!(!comparison.first.to_string().contains(note), "{}", comparison.first);

    let answers = study(CONTENDED).run(1).unwrap();
    assert!(answers.figure("conflicts") > Some(0.0), "{answers}");
    assert!(answers.to_string().contains(note), "{answers}");
    assert!(answers.html().contains(note));
    assert!(!serde_json::to_string(&answers).unwrap().contains(note), "the JSON must stay as released");
}
