//! Tests scenario files with nodes of weight 0.

use rumour_sim::study::Study;

/// Returns a scenario with the zones `server` and `worker`. `server_keys` belong to the table of the servers.
fn scenario(server_keys: &str, rest: &str) -> String {
    let servers = format!("[[nodes]]\nzone = 'server'\n{server_keys}");
    let workers = "[[nodes]]\nzone = 'worker'\ncount = 2\nsettings.weight = 0";
    format!("duration = '6s'\n{servers}\n{workers}\n{rest}")
}

#[track_caller]
fn passes(server_keys: &str, parts: &[&str]) {
    let answers = Study::parse("test", &scenario(server_keys, &parts.join("\n"))).unwrap().run(1).unwrap();
    assert!(answers.passed(), "{answers}");
}

#[test]
fn clients_of_workers_pay_a_round_trip_and_lose_nothing_with_them() {
    let workloads = ["string", "counter", "hash"]
        .map(|kind| format!("[[workloads]]\ntype = '{kind}'\nkeys = 4\nrate = 20\nnodes = 'worker'"));
    passes(
        "count = 3",
        &[
            "[[links]]\ndelay = '10ms'",
            &workloads.join("\n"),
            "[[faults]]\nkind = 'crash'\nnodes = 'worker-1'\nat = '1s'\nfor = '1s'",
            "[[faults]]\nkind = 'rollout'\nnodes = 'worker-2'\nnew_names = true\nat = '3s'",
            "[expect]\nlost_writes = 0\navailability = '> 95%'\nwrite_latency_p50 = '>= 20ms'",
            "time_to_converge = '< 30s'",
        ],
    );
}

#[test]
fn only_server_founds_the_cluster_again_and_near_copies_hide_no_loss() {
    passes(
        "",
        &[
            "[[workloads]]\nkeys = 4\nwrites = 0\nnodes = 'worker'",
            "[[faults]]\nkind = 'crash'\nnodes = 'server'\nat = '2s'\nfor = '200ms'",
            "[expect]\nlost_writes = 4\ntime_to_converge = '< 30s'",
        ],
    );
}

#[test]
fn ready_workers_do_not_start_the_audit_before_the_servers_have_loaded_their_snapshot() {
    passes(
        "count = 3\nsettings.snapshots = '/nowhere'\nsettings.snapshot_every = '1s'",
        &[
            "[[workloads]]\nkeys = 4\nrate = 20\nwrites = 0\nnodes = 'worker'",
            "[[faults]]\nkind = 'crash'\nnodes = 'server'\nat = '4s'\nfor = '1s'",
            "[expect]\nlost_writes = 0\ntime_to_converge = '< 60s'",
        ],
    );
}

#[test]
fn workers_need_a_server_from_the_start_and_take_no_snapshots() {
    for (text, remedy) in [
        (scenario("joins_at = '1s'", ""), "add a [[nodes]] table"),
        (scenario("", "[settings]\nsnapshots = '/nowhere'"), "set snapshots only on the other nodes"),
    ] {
        let message = Study::parse("test", &text).err().unwrap().to_string();
        assert!(message.contains(remedy), "{message}");
    }
}
