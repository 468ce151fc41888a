//! Tests of the operator's tools: the overview, metrics, settings, maintenance mode and their commands.

mod asking;
mod collector;
mod inspection;
mod otlp;
mod status;
mod top;

use serde_json::Value;

use crate::admin::get;
use crate::slots::settled_cluster;
use crate::support::{
    Node, PATIENCE, Reply, Spec, TempDir, assert_contains, eventually, keygen, local, one_line, run,
    run_line, wait_for, write_keys,
};

pub(crate) fn output(dir: &TempDir, words: &str) -> String {
    let output = run_line(dir, words);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[track_caller]
pub(crate) fn wait_overview(node: &Node, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait_for(what, PATIENCE, || {
        node.ask("top").and_then(|seen| if holds(&seen) { Ok(seen) } else { Err(seen.to_string()) })
    })
}

pub(crate) fn metric(node: &Node, series: &str) -> f64 {
    let (_, text) = get(node, "/metrics").expect("an answer");
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {series} in {text}"))
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_overview_reports_health_and_its_cause() {
    let dir = TempDir::new();
    let mut nodes =
        settled_cluster(&dir, 3, |spec| spec.with("--replicas", "2").with("--rebalance-after", "1h"));
    let seen = wait_overview(&nodes[0], "all have answered", |seen| {
        seen["verdict"]["health"] == "healthy" && (0..3).all(|at| seen["members"][at]["figures"].is_object())
    });
    assert_eq!((&seen["verdict"]["may_fail"], &seen["slots"]["complete"]), (&1.into(), &16384.into()));
    write_keys(nodes[1].addr(), 0..500, "x");
    wait_overview(&nodes[0], "the work of another node shows", |seen| {
        let has_work = |sample: &Value| sample["ops_per_s"].as_f64() > Some(0.0) && sample["p99_s"].is_f64();
        seen["samples"].as_array().unwrap().iter().any(has_work)
    });
    assert_eq!(metric(&nodes[1], r#"rumour_operations_total{group="write"}"#), 500.0);

    let admin = format!("--admin http://{}", local(nodes[0].spec.admin()));
    let said = output(&dir, &format!("maintenance 15m --node c {admin}"));
    assert!(said.starts_with("c keeps its slots until"), "{said}");
    assert!(nodes[1].status()["members"][2]["maintenance_until_ms"].is_u64());
    eventually("it is not away yet", || metric(&nodes[0], "rumour_members_away_for_maintenance") == 0.0);
    nodes[2].kill();
    wait_overview(&nodes[0], "that was planned", |seen| {
        seen["verdict"]["cause"] == "c is away for maintenance"
    });
    assert_eq!(metric(&nodes[0], "rumour_members_away_for_maintenance"), 1.0);
    output(&dir, &format!("maintenance off --node c {admin}"));
    assert_eq!(metric(&nodes[0], "rumour_members_away_for_maintenance"), 0.0);
    let seen = wait_overview(&nodes[0], "one is gone", |seen| seen["verdict"]["cause"] == "c is unreachable");
    assert_eq!((&seen["verdict"]["health"], &seen["verdict"]["may_fail"]), (&"degraded".into(), &0.into()));
    assert_eq!(seen["verdict"]["margins"], serde_json::json!({ "quorums": null, "locks": 0 }));
    assert_eq!(seen["members"][0]["node"], "c");
    assert_eq!(seen["members"][0]["slots"], seen["slots"]["short"]);

    let mut client = nodes[0].client_with("RUMOUR.CONSISTENCY READ ALL");
    let failed = (0..20).filter(|key| matches!(client.say(&format!("GET {key}")), Reply::Error(_))).count();
    assert!(failed > 0);
    let failures = r#"rumour_operations_failed_total{group="read",error="unavailable"}"#;
    let reads = r#"rumour_operation_duration_seconds_count{group="read",consistency="all"}"#;
    assert_eq!([failures, reads].map(|series| metric(&nodes[0], series)), [failed as f64, 20.0]);

    nodes[1].kill();
    wait_overview(&nodes[0], "two are gone", |seen| seen["verdict"]["health"] == "unavailable");
    assert!(metric(&nodes[0], "rumour_slots_ownerless") > 0.0);
    let top = output(&dir, &format!("top {admin}"));
    assert_contains(
        &top,
        &["UNAVAILABLE, 0 more may fail: b and c are unreachable", "Locks are unavailable."],
    );
    output(&dir, &format!("debug {admin}"));
    let bundle = std::fs::read_to_string(dir.path().join("rumour-debug.json")).unwrap();
    assert_contains(&bundle, &["rumour_slots_ownerless"]);
    assert!(!bundle.contains("rumour-key-") && !bundle.contains("value:"));
}

#[test]
fn overview_warns_of_fewer_members_than_replicas() {
    let nodes = settled_cluster(&TempDir::new(), 2, |spec| spec.with("--max-memory", "100mb"));
    assert_eq!(wait_overview(&nodes[0], "it answers", |_| true)["warnings"], serde_json::json!([]));
    assert!(nodes[1].run(&["leave"]).status.success());
    wait_overview(&nodes[0], "it warns", |seen| {
        seen["warnings"].to_string().contains("only 1 of 2 copies of each key")
    });
}

#[test]
fn the_version_info_and_the_build_metric_name_the_commit() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let version = String::from_utf8(run(dir.path(), &["--version"]).stdout).expect("text");
    let info = String::from_utf8(node.say("INFO server").bytes()).expect("text");
    let (_, metrics) = get(&node, "/metrics").expect("it answers");

    // A copy of the source without git has no commit.
    let (number, commit) = (env!("CARGO_PKG_VERSION"), rumour::COMMIT.unwrap_or_default());
    assert_eq!(version.replace(&format!(" ({commit})"), ""), format!("rumour {number}\n"));
    assert!(version.contains(commit), "{version}");
    assert_eq!(info.lines().find_map(|line| line.strip_prefix("rumour_commit:")), rumour::COMMIT);
    assert_contains(&metrics, &[&format!("rumour_build_info{{version=\"{number}\",commit=\"{commit}\"}} 1")]);
}

#[test]
fn copies_are_missing_while_a_dead_member_has_no_replacement() {
    let mut nodes = settled_cluster(&TempDir::new(), 3, |spec| spec.with("--rebalance-after", "1s"));
    nodes[2].kill();
    let seen = wait_overview(&nodes[0], "the others have its slots", |seen| {
        seen["warnings"].to_string().contains("has shrunk") && seen["slots"]["complete"] == 16384
    });
    assert_eq!(seen["verdict"]["cause"], "c is unreachable");
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_long_no_copy_is_missing_after_a_dead_member_is_replaced() {
    let mut nodes = settled_cluster(&TempDir::new(), 4, |spec| spec.with("--rebalance-after", "1s"));
    nodes[3].kill();
    wait_overview(&nodes[0], "three are enough", |seen| {
        seen["verdict"]["cause"] == "d is unreachable, and no copy is missing"
    });
}

#[test]
fn commands_explain_missing_settings_and_snapshots() {
    let dir = TempDir::new();
    let printed = run(dir.path(), &["config", "print"]);
    assert!(printed.stdout.starts_with(b"# No configuration file was read"), "{printed:?}");
    assert!(one_line(&run(dir.path(), &["snapshot", "list"]), 2).contains("--config"));
    // Root can read every directory, so a symlink loop simulates an unreadable one.
    std::os::unix::fs::symlink("loop", dir.path().join("loop")).expect("a link");
    let said = one_line(&run_line(&dir, "snapshot list --snapshots loop"), 1);
    assert!(said.contains("symbolic links"), "{said}");
}

#[test]
fn settings_are_checked_printed_and_reloaded() {
    let dir = TempDir::new();
    keygen(&dir, "cluster.key");
    let settings =
        "key_file = 'cluster.key'\nredis_max_clients = 50\nsnapshots = 'saved'\nmax_memory = '10%'\n";
    dir.write("rumour.toml", settings);
    assert!(one_line(&run(dir.path(), &["config", "check"]), 2).contains("--name"));
    assert!(one_line(&run_line(&dir, "config check --name a --listen x"), 2).contains("listen"));
    one_line(&run_line(&dir, "config check --name a --log warning"), 2);
    dir.write("secret.toml", "sources = 'postgres://u:sesame@h/db'");
    for words in [
        &["config", "check", "--config", "secret.toml"][..],
        &["status", "--admin", "http://u:sesame@127.0.0.1:1"],
    ] {
        let said = String::from_utf8(run(dir.path(), words).stderr).unwrap();
        assert!(!said.is_empty() && !said.contains("sesame"), "{said}");
    }
    output(&dir, "config check --name a");
    assert!(!dir.path().join("saved").exists());
    let printed: Value = serde_json::from_str(&output(&dir, "config print --json --name a")).unwrap();
    assert_eq!(["name", "key_file", "cluster"].map(|key| &printed[key]["from"]), ["flag", "file", "default"]);
    dir.write("printed.toml", &output(&dir, "config print --name a --seed 127.0.0.1:1 --log-json"));
    output(&dir, "config check --config printed.toml");
    let schema: Value = serde_json::from_str(&output(&dir, "config schema")).unwrap();
    assert!(schema["properties"].as_object().unwrap().keys().eq(printed.as_object().unwrap().keys()));
    for (table, key) in [("namespaces", "lease_limit"), ("sources", "url")] {
        let items = &schema["properties"][table]["items"];
        assert!(items["additionalProperties"] == false && items["properties"][key].is_object(), "{items}");
    }

    let node = Spec::bare(&dir, "a").serve();
    let mut client = node.client();
    let mut get = |name: &str| client.say(&format!("CONFIG GET {name}"));
    let pair = |name, value| Reply::Many(vec![Reply::bulk(name), Reply::bulk(value)]);
    assert_eq!(get("maxclients"), pair("maxclients", "50"));
    let reload = |text: &str, said: &str| {
        dir.write("rumour.toml", text);
        node.signal("HUP");
        node.wait_log(said);
    };
    reload("redis_max_client = 60", "did you mean `redis_max_clients`?");
    let more = "log = 'warn'\nzone = 'z'\n[[namespaces]]\nname = 'n'\nprefix = 'n:'\n";
    let limits =
        "lua_time_limit = 7\nmaxmemory_clients = '2mb'\nclient_output_buffer_limit = 'pubsub 3000 2000 9'\n";
    reload(&format!("{}{limits}{more}", settings.replace("50", "60")), "changing zone requires a restart");
    assert_eq!(get("lua-time-limit"), pair("lua-time-limit", "7"));
    assert_eq!(get("maxmemory-clients"), pair("maxmemory-clients", "2000000"));
    let Reply::Many(buffer) = get("client-output-buffer-limit") else { panic!("the reply is an array") };
    assert_eq!(buffer[1], Reply::bulk("normal 0 0 0 slave 0 0 0 pubsub 3000 2000 9"));
    assert_eq!((get("maxclients"), get("loglevel")), (pair("maxclients", "60"), pair("loglevel", "warn")));
    assert!(node.status()["namespaces"]["n"].is_object());
    assert!(matches!(client.say("CONFIG SET loglevel debgu"), Reply::Error(_)));
    assert_eq!(client.say("CONFIG SET loglevel verbose"), Reply::ok());
    assert!(matches!(client.say("AUTH nobody secret"), Reply::Error(_)));
    node.wait_log("wrong password");
}

#[test]
fn bench_latency_includes_requests_delayed_by_a_stall() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    let bench = format!("bench --redis {} --json --keys 50 --zipf 0.99 --connections 2", node.addr());
    let report: Value =
        serde_json::from_str(&output(&dir, &format!("{bench} --time 200ms --pipeline 4"))).unwrap();
    assert!(report["throughput_per_s"].as_f64() > Some(0.0), "{report}");
    assert!(report["hit_ratio"] == 1.0 && report["errors"] == 0, "{report}");
    output(&dir, &format!("{bench} --time 100ms --rate 4000000000"));
    let report: Value = std::thread::scope(|threads| {
        let bench = threads
            .spawn(|| output(&dir, &format!("{bench} --time 2s --rate 200 --work write --prefix stall:")));
        // The bench asks the node for its sources before it starts to measure.
        node.client().wait_reply("EXISTS stall:0", &Reply::Number(1));
        node.signal("STOP");
        std::thread::sleep(std::time::Duration::from_secs(4));
        node.signal("CONT");
        serde_json::from_str(&bench.join().unwrap()).unwrap()
    });
    // Few requests were sent, and most of them were delayed by the stall.
    assert!(report["latency_us"]["p50"].as_u64() > Some(100_000), "{report}");
    assert!(report["answered_per_s"].as_f64() < Some(100.0), "{report}");
}

#[test]
fn completions_and_manual_pages_name_the_flags() {
    let dir = TempDir::new();
    assert!(output(&dir, "completions bash").contains("--redis-users-file"));
    output(&dir, "man pages");
    assert!(std::fs::read_to_string(dir.path().join("pages/rumour-run.1")).unwrap().contains("snapshots"));
}
