//! Tests that the figures of scenario files are right, in situations whose answers are known.

use rumour_sim::study::{Answers, Histories, Study};

const THREE: &str = "duration = '6s'\n[[nodes]]\nzone = 'a'\ncount = 2\n[[nodes]]\nzone = 'b'\n";

fn study(rest: &str) -> Study {
    Study::parse("test", &format!("{THREE}{rest}")).unwrap()
}

#[track_caller]
fn passes(rest: &str) -> Answers {
    file_passes(&format!("{THREE}{rest}"))
}

#[track_caller]
fn file_passes(text: &str) -> Answers {
    let answers = Study::parse("test", text).unwrap().run(1).unwrap();
    assert!(answers.passed(), "{answers}");
    answers
}

/// One workload of each type with these further keys.
fn each_type(keys: &str) -> String {
    ["string", "counter", "hash"]
        .map(|kind| format!("[[workloads]]\ntype = '{kind}'\nkeys = 4\nrate = 40\n{keys}\n"))
        .concat()
}

#[test]
fn the_files_of_the_guide_are_valid() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios")).unwrap();
    let studies = Vec::from_iter(files.map(|file| Study::read(&file.unwrap().path()).unwrap()));
    assert!(studies.len() >= 3 && studies.iter().all(|study| study.ignored_settings().count() == 0));
}

#[test]
fn staleness_is_bounded_by_the_delay_and_quorums_cost_a_round_trip() {
    let one = each_type("writes = '50%'\nexpect.stale_reads = '> 0'\nexpect.write_latency_max = '0ms'");
    let quorum = "[[workloads]]\nkeys = 4\nread = 'quorum'\nwrite = 'quorum'\n\
        expect.stale_reads = 0\nexpect.read_latency_p50 = '100ms'";
    let expect = "[expect]\navailability = 1\nlost_writes = 0\nhit_ratio = 1\nconflicts = '> 0'";
    let answers = passes(&format!("[[links]]\ndelay = '50ms'\n{one}{quorum}\n{expect}"));
    assert!((40.0..=110.0).contains(&answers.figure("staleness_max").unwrap()), "{answers}");
}

#[test]
fn quorum_read_at_a_node_that_does_not_own_the_key_waits_for_a_slow_owner() {
    let workload = "[[workloads]]\nkeys = 20\nrate = 10\nwrites = 0\nread = 'quorum'\nnodes = 'a'";
    let fault = "[[faults]]\nkind = 'slow'\nnodes = 'b'\ndelay = '250ms'\nat = '0s'";
    let expect = "[expect]\navailability = 1\nread_latency_max = '>= 500ms'";
    passes(&format!("[settings]\nreplicas = 2\n{workload}\n{fault}\n{expect}"));
}

#[test]
fn a_node_that_crashes_in_a_partition_loses_exactly_the_writes_that_it_acknowledged_there() {
    let faults = "[[faults]]\nkind = 'partition'\nnodes = 'b'\nat = '0s'\n[[faults]]\nkind = 'crash'\nnodes = 'b'\nat = '1s'";
    for kind in ["string", "counter", "hash"] {
        let workload = format!("[[workloads]]\ntype = '{kind}'\nkeys = 4\nnodes = 'b'\nwrites = 1");
        let answers = passes(&format!("[settings]\nrebalance_after = '2s'\n{workload}\n{faults}"));
        let [requests, failed, lost] =
            ["requests", "failed_requests", "lost_writes"].map(|name| answers.figure(name).unwrap());
        assert!(lost > 50.0 && lost == requests - failed, "{answers}");
    }
}

#[test]
fn a_healed_partition_loses_nothing_and_takes_time_to_converge() {
    let workloads = each_type("expect.staleness_max = '> 1s'");
    let fault = "[[faults]]\nkind = 'partition'\nnodes = 'b'\nat = '1s'\nfor = '4s'";
    let answers =
        passes(&format!("{workloads}{fault}\n[expect]\nlost_writes = 0\ntime_to_converge = '< 20s'"));
    assert!(answers.figure("time_to_converge") > Some(0.0), "{answers}");
}

#[test]
fn a_cluster_converges_while_many_nodes_keep_writing_one_key() {
    let fault = "[[faults]]\nkind = 'stop'\nnodes = 'b'\nat = '0s'\nfor = '1s'";
    passes(&format!(
        "[[nodes]]\ncount = 2\n[[workloads]]\nkeys = 2\nwrites = 1\n{fault}\n[expect]\ntime_to_converge = '< 5s'"
    ));
}

#[test]
fn evictions_expiry_and_deletes_are_misses_but_not_losses() {
    let full =
        "[settings]\nmax_memory = '200kb'\n[[workloads]]\nkeys = 300\nvalue_size = '2kb'\nfill_misses = true";
    let expect = "[expect]\nlost_writes = 0\nhit_ratio = '< 90%'\nstaleness_max = '< 10ms'";
    passes(&format!("{full}\n{expect}\nevictions = '> 0'"));
    passes(&format!("{}[[workloads]]\nkeys = 4\ndeletes = '20%'\n{expect}", each_type("ttl = '300ms'")));
}

#[test]
fn bandwidth_limits_the_bytes_between_zones() {
    let load = "[[workloads]]\nkeys = 20\nnodes = 'a-1'\nwrites = 1\nvalue_size = '1kb'\n[expect]";
    passes(&format!("{load}\nbytes_between_zones = '> 550kb'"));
    passes(&format!(
        "[[links]]\nbetween_zones = true\nbandwidth = '30kb/s'\n{load}\nbytes_between_zones = '< 300kb'"
    ));
}

#[test]
fn strong_keys_and_snapshots_are_simulated() {
    let strong = "[[settings.namespaces]]\nname = 's'\nprefix = 's:'\nstrong = true\nlease_limit = '1s'";
    let expect = "[expect]\nlost_writes = 0\nstale_reads = 0\nhit_ratio = 1";
    passes(&format!(
        "{strong}\n[[workloads]]\nprefix = 's:'\nkeys = 4\nrate = 20\n{expect}\navailability = 1"
    ));
    let outage = "[[workloads]]\nkeys = 20\nwrites = 0\n[[faults]]\nkind = 'stop'\nnodes = ['a', 'b']\nat = '1s'\nfor = '2s'";
    passes(&format!("[settings]\nsnapshots = '/nowhere'\n{outage}\n{expect}"));
    passes(&format!("{outage}\n[expect]\nlost_writes = 20"));
}

#[test]
fn keys_are_preloaded_even_if_their_clients_cannot_connect_yet() {
    passes(
        "[[nodes]]\nzone = 'c'\njoins_at = '0s'\n[[workloads]]\nkeys = 9\nnodes = 'c'\nwrites = 0\n[expect]\nhit_ratio = 1",
    );
}

#[test]
fn a_paused_node_keeps_the_writes_that_were_sent_to_it() {
    let faults = "[[faults]]\nkind = 'pause'\nnodes = ['a-2', 'b']\nat = '0s'\nfor = '1s'\n\
        [[faults]]\nkind = 'crash'\nnodes = 'a-1'\nat = '50ms'\nfor = '3s'";
    passes(&format!(
        "[[workloads]]\nkeys = 1\nnodes = 'a-1'\nwrites = 1\n{faults}\n[expect]\nlost_writes = 0"
    ));
}

#[test]
fn a_seed_determines_the_run_whether_or_not_it_is_recorded() {
    let random =
        ["kind = 'crash'", "kind = 'pause'", "kind = 'slow'\nloss = '10%'", "kind = 'clock'\noffset = '-1s'"];
    let faults = random.map(|kind| format!("[[faults]]\n{kind}\nevery = '2s'\nfor = '1s'\n")).concat();
    let study = study(&format!("[[nodes]]\njoins_at = '2s'\n{}{faults}", each_type("")));
    let (recorded, sweep) =
        (study.run_recording(1, &Histories::Worst, None).unwrap(), study.sweep(1..3, 2).unwrap());
    assert!(sweep.passed(), "{sweep}");
    assert_eq!(recorded.trace_hash(), sweep.runs()[0].trace_hash());
    assert_ne!(recorded.trace_hash(), sweep.runs()[1].trace_hash());
}

#[test]
fn the_queue_of_the_guide_loses_no_job() {
    let answers = file_passes(include_str!("../../scenarios/queue.toml"));
    assert!(answers.html().contains("<b>Delay of jobs</b>"));
    assert!(!answers.to_string().contains("double_holders"), "{answers}");
    let json = serde_json::to_value(&answers).unwrap();
    assert_eq!(json["workloads"]["emails"]["lost_jobs"], 0);
    assert!(json["figures"]["double_holders"].is_null());
}

#[test]
fn the_slow_region_of_the_guide_makes_its_clients_retry() {
    let answers = file_passes(include_str!("../../scenarios/slow-region.toml"));
    assert!(answers.figure("retries") > Some(0.0), "{answers}");
}

#[test]
fn the_blue_green_deployment_of_the_guide_waits_for_readiness() {
    // A cluster in its first minute admits new nodes without a trial, which keeps the run short.
    let text =
        include_str!("../../scenarios/blue-green.toml").replace("\"1m\"", "'0s'").replace("45s", "10s");
    let answers = file_passes(&text);
    assert!(answers.figure("rollout_time") > Some(1_000.0), "{answers}");
}

#[test]
fn a_partition_shows_in_locks_loads_and_retried_increments() {
    // A lock has two holders only after the other side has chosen a primary of its own.
    let three = THREE.replace("6s", "12s");
    let rest = "[settings]
        namespaces = [
            { name = 's', prefix = 'strong:', strong = true, lease_limit = '1s' },
            { name = 'l', prefix = 'load', load_within = '5s' },
        ]
        [[workloads]]
        type = 'lock'
        rate = 15
        lease = '1s'
        hold = '500ms'
        expect.double_holders = '> 0'
        [[workloads]]
        name = 'strong'
        type = 'lock'
        rate = 8
        lease = '300ms'
        hold = '500ms'
        expect = { double_holders = 0, expired_leases = '> 0' }
        [[workloads]]
        name = 'load'
        type = 'load'
        keys = 4
        rate = 20
        expect.stale_reads = '> 0'
        [[workloads]]
        type = 'counter'
        keys = 1
        rate = 10
        writes = 1
        write = 'quorum'
        nodes = 'a'
        timeout = '30ms'
        retries = 2
        expect.repeated_increments = '> 0'
        [[links]]
        delay = '10ms'
        [[faults]]
        kind = 'partition'
        nodes = 'b'
        at = '2s'";
    file_passes(&format!("{three}{rest}"));
}

#[test]
fn a_key_is_loaded_once_until_it_is_invalidated() {
    let namespace = "[[settings.namespaces]]\nname = 'w'\nprefix = 'w'\nload_within = '5s'\n";
    let workloads = [
        "writes = 0\npreload = false\nload_time = '1s'\nexpect.database_loads = 4",
        "writes = 0\nexpect.database_loads = 0",
        "expect.database_loads = '> 4'",
        "tags = 2\nexpect.database_loads = '> 4'",
    ];
    let workloads =
        workloads.map(|keys| format!("[[workloads]]\ntype = 'load'\nkeys = 4\nrate = 15\n{keys}\n"));
    passes(&format!(
        "{namespace}{}[expect]\navailability = 1\nstaleness_max = '< 100ms'",
        workloads.concat()
    ));
}

#[test]
fn jobs_are_delivered_waiting_or_lost_and_slow_ones_repeat() {
    let node = "duration = '11s'\n[[nodes]]\n[[workloads]]\ntype = 'queue'\nrate = 5\njob_time = '3s'\n";
    let crash = "[[faults]]\nkind = 'rollout'\nshutdown = 'crash'\nat = '4s'";
    let answers = file_passes(&format!(
        "{node}{crash}\n[expect]\nlost_jobs = '> 0'\nwaiting_jobs = '> 0'\nrepeated_jobs = 0"
    ));
    let outcomes = ["jobs", "lost_jobs", "waiting_jobs", "failed_requests"];
    let total: Option<f64> = outcomes.into_iter().map(|name| answers.figure(name)).sum();
    assert_eq!(total, answers.figure("requests"), "{answers}");

    file_passes(&format!("{node}redeliver_after = '1s'\n[expect]\nlost_jobs = 0\nrepeated_jobs = '> 0'"));
}

#[test]
fn a_minority_converges_once_the_crashed_majority_is_forgotten() {
    let faults =
        ["crash", "forget"].map(|kind| format!("[[faults]]\nkind = '{kind}'\nnodes = 'a'\nat = '0s'\n"));
    let nodes = THREE.replace("6s", "40s");
    file_passes(&format!("{nodes}{}[expect]\ntime_to_converge = '< 2m'", faults.concat()));
}

#[test]
fn a_member_in_maintenance_stays_an_owner() {
    // Without maintenance the member is removed, and about half of these writes succeed.
    file_passes(
        "duration = '25s'
        nodes = [{ count = 3 }]
        settings = { replicas = 3, rebalance_after = '2s' }
        workloads = [{ keys = 4, rate = 3, writes = 1, write = 'all' }]
        faults = [
            { kind = 'maintenance', nodes = 'node-3', at = '0s' },
            { kind = 'crash', nodes = 'node-3', at = '1s' },
        ]
        expect = { availability = '< 25%', time_to_converge = '< 1m' }",
    );
}
