//! Tests of `rumour conflicts`, which reports lost writes with both values.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use serde_json::Value;

use crate::slots::settled_cluster;
use crate::support::{
    Node, PATIENCE, Process, Reply, Spec, TempDir, cluster, one_line, run_line, wait_for, write_keys,
};

/// A running command whose output lines can be read. Killed on drop.
struct Watch {
    _command: Process,
    told: Receiver<String>,
}

impl Watch {
    fn start(node: &Node, args: &[&str]) -> Self {
        let mut command = Process::spawn(node.admin_command(args).stdout(Stdio::piped()));
        let lines = BufReader::new(command.0.stdout.take().expect("its output is piped")).lines();
        let (tell, told) = channel();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                // The test may have dropped the receiver.
                let _ = tell.send(line);
            }
        });
        Self { _command: command, told }
    }
}

#[test]
fn events_are_recorded_and_streamed_live() {
    let mut nodes = cluster(&TempDir::new(), 2);
    let recent = |wanted: &str| {
        wait_for("it is remembered", PATIENCE, || {
            let events = nodes[0].ask("events")?;
            let named = |event: &&Value| event["event"] == wanted && event["at_ms"].as_u64() > Some(0);
            events.as_array().into_iter().flatten().find(named).cloned().ok_or(events.to_string())
        })
    };
    recent("serving");
    assert_eq!(recent("member_joined")["node"], "b");
    assert_eq!(recent("configured")["number"], 1);
    let watch = Watch::start(&nodes[0], &["events", "--follow"]);
    // Any output proves that the command is connected.
    nodes[1].kill();
    let line = wait_for("the death is told", PATIENCE, || {
        let line = watch.told.try_recv().map_err(|error| error.to_string())?;
        if line.contains("to=down") { Ok(line) } else { Err(line) }
    });
    assert!(line.contains("member changed") && line.contains("node=b"), "{line}");
}

#[test]
fn followed_conflict_shows_both_values_and_nodes() {
    let nodes = cluster(&TempDir::new(), 2);
    let watch = Watch::start(&nodes[0], &["conflicts", "--follow", "--json"]);
    let line = wait_for("a conflict", PATIENCE, || {
        std::thread::scope(|threads| {
            for node in &nodes {
                threads.spawn(|| write_keys(node.addr(), 0..2_000, &node.spec.name));
            }
        });
        // A slow reader misses some conflicts if there are many.
        let mut told = std::iter::from_fn(|| watch.told.try_recv().ok());
        told.find(|line| !line.contains("\"missed\"")).ok_or("none yet".to_owned())
    });
    drop(watch);
    let report: Value = serde_json::from_str(&line).expect("one JSON object a line");
    assert_eq!(report["namespace"], "default");
    let mut names: Vec<_> =
        ["losing", "winning"].iter().filter_map(|side| report[side]["node"].as_str()).collect();
    names.sort_unstable();
    let mut expected: Vec<_> = nodes.iter().map(|node| node.spec.name.as_str()).collect();
    expected.sort_unstable();
    assert_eq!(names, expected, "{report}");
    for side in ["losing", "winning"] {
        let value = report[side]["written"]["value"].as_str().expect("a value was written");
        let node = report[side]["node"].as_str().expect("checked above");
        assert!(value.contains(node), "{value} was not written at {node}");
    }

    let counted = nodes[0].ask("conflicts").expect("it answers");
    assert!(counted["default"].as_u64() > Some(0), "{counted}");
    // More conflicts may have occurred since.
    let status = nodes[0].status();
    assert!(status["conflicts"].as_u64() >= counted["default"].as_u64(), "{status}");
}

/// A node that sets a key owned by others does not read it first. Such a blind write must not count as
/// concurrent.
#[test]
fn sequential_overwrite_is_not_a_conflict() {
    let nodes = settled_cluster(&TempDir::new(), 2, |spec| spec.with("--replicas", "1"));
    let conflicts = || nodes.iter().filter_map(|node| node.status()["conflicts"].as_u64()).sum::<u64>();
    // Retry, because on a busy machine the owners may receive a value too late to rule out a conflict.
    wait_for("overwriting conflicts with nothing", PATIENCE, || {
        let before = conflicts();
        for node in &nodes {
            write_keys(node.addr(), 0..50, &node.spec.name);
            std::thread::sleep(Duration::from_secs(1));
        }
        match conflicts() - before {
            0 => Ok(()),
            more => Err(format!("{more} conflicts")),
        }
    });
}

#[test]
fn unreachable_node_is_reported_with_exit_code_1() {
    let dir = TempDir::new();
    for command in ["conflicts", "conflicts --follow"] {
        let line = one_line(&run_line(&dir, &format!("{command} --admin http://127.0.0.1:9")), 1);
        assert!(line.contains("http://127.0.0.1:9/"), "{line}");
    }
}

#[test]
fn config_file_namespaces_are_loaded_and_validated() {
    let dir = TempDir::new();
    let config = dir
        .write("rumour.toml", "[[namespaces]]\nname = 'sessions'\nprefix = 'session:'\nexpiry = 'longest'\n");
    let spec = Spec::keyed(&dir, "a").with("--config", &config.display().to_string());
    let node = spec.serve();
    assert_eq!(node.say("SET session:1 v"), Reply::ok());
    drop(node);
    let config = dir.write("wrong.toml", "[[namespaces]]\nname = 'a'\nprefix = 'x'\nexpiry = 'longets'\n");
    let spec = Spec::keyed(&dir, "b").with("--config", &config.display().to_string());
    let line = spec.fails(2);
    assert!(line.contains("longets") && line.contains("longest"), "{line}");
}
