//! Tests the command line as a script sees it: exit codes, JSON on standard output, everything else on
//! standard error.

use std::path::Path;
use std::process::{Command, Output};

const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn rumour_sim(arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_rumour-sim")).args(arguments.split_whitespace()).output().unwrap()
}

fn code(output: &Output) -> i32 {
    output.status.code().unwrap()
}

fn json(output: &Output) -> serde_json::Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

fn errors(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(code(&output), 0, "{}", errors(&output));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn piped_list_has_one_line_for_each_built_in_scenario() {
    let listed = json(&rumour_sim("list --json"));
    let names: Vec<_> =
        listed.as_array().unwrap().iter().map(|line| line["name"].as_str().unwrap()).collect();
    let plain = printed(Command::new(env!("CARGO_BIN_EXE_rumour-sim")).arg("list").current_dir(CHECKOUT));
    assert!(names.contains(&"network"), "{names:?}");
    assert_eq!(Vec::from_iter(plain.lines().map(|line| line.split(' ').next().unwrap())), names);
}

#[test]
#[ignore = "needs the script program of util-linux"]
fn list_at_a_terminal_shows_only_the_example_files() {
    let line = format!("exec '{}' list", env!("CARGO_BIN_EXE_rumour-sim"));
    let screen = printed(Command::new("script").args(["-qec", &line, "/dev/null"]).current_dir(CHECKOUT));
    assert!(screen.contains("sim/scenarios/partition.toml") && screen.contains("list --all"), "{screen}");
    assert!(!screen.contains("swarm"), "{screen}");
}

#[test]
fn list_all_shows_the_example_files_before_the_built_in_scenarios() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rumour-sim"));
    let listed = printed(command.args(["list", "--all"]).current_dir(CHECKOUT));
    let built_in = printed(Command::new(env!("CARGO_BIN_EXE_rumour-sim")).arg("list"));
    let examples = listed.strip_suffix(built_in.as_str()).unwrap();
    assert!(examples.contains("What does a partition do to my clients?"), "{examples}");
    for file in std::fs::read_dir(Path::new(CHECKOUT).join("sim/scenarios")).unwrap() {
        let path = format!("sim/scenarios/{}", file.unwrap().file_name().display());
        assert!(examples.contains(&path), "{path} in {examples}");
    }
}

#[test]
fn list_finds_the_example_files_of_a_release_archive() {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sim-archive-{}", std::process::id()));
    let program = root.join("bin/rumour-sim");
    std::fs::create_dir_all(root.join("bin")).unwrap();
    // A symbolic link would resolve to the original, and a fresh copy can fail to start with "text file busy".
    std::fs::hard_link(env!("CARGO_BIN_EXE_rumour-sim"), &program).unwrap();
    let list = || printed(Command::new(&program).args(["list", "--all"]).current_dir(&root));
    let without_files = list();

    let example = root.join("share/doc/rumour/scenarios/small.toml");
    std::fs::create_dir_all(example.parent().unwrap()).unwrap();
    std::fs::write(&example, "name = 'One node'\nduration = '1s'\n[[nodes]]").unwrap();
    let with_file = list();
    std::fs::remove_dir_all(&root).unwrap();
    assert!(without_files.starts_with("No example files"), "{without_files}");
    assert!(with_file.contains("share/doc/rumour/scenarios/small.toml  One node"), "{with_file}");
}

#[test]
fn seed_defaults_to_1() {
    let output = rumour_sim("run network --nodes 4 --json");
    assert_eq!(code(&output), 0, "{}", errors(&output));
    assert_eq!(json(&output)["seed"], 1);
}

#[test]
fn completions_and_manual_pages_name_the_flags() {
    let mut script = String::from_utf8(rumour_sim("completions bash").stdout).unwrap();
    script.push_str("COMP_WORDS=(rumour-sim sweep --jo) COMP_CWORD=2\n");
    script.push_str("_rumour__sim rumour-sim --jo sweep; echo $COMPREPLY");
    let completed = Command::new("bash").arg("-c").arg(script).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&completed.stdout), "--jobs\n", "{}", errors(&completed));

    let folder = std::env::temp_dir().join(format!("rumour-sim-man-{}", std::process::id()));
    assert_eq!(code(&rumour_sim(&format!("man {}", folder.display()))), 0);
    let page = std::fs::read_to_string(folder.join("rumour-sim-sweep.1")).unwrap();
    std::fs::remove_dir_all(folder).unwrap();
    assert!(page.contains("jobs"), "{page}");
}

#[test]
fn run_reports_its_parameters_and_results() {
    let output = rumour_sim("run network --seed 7 --nodes 4 --json");
    let report = json(&output);
    assert_eq!(code(&output), 0);
    assert_eq!(
        (&report["scenario"], &report["seed"], &report["nodes"]),
        (&"network".into(), &7.into(), &4.into())
    );
    assert!(report["parameters"]["links"]["loss_share"].is_number(), "{report}");
    assert_eq!(report["trace_hash"].as_str().unwrap().len(), 16);
    assert_eq!(report["violations"], serde_json::json!([]));
    for field in
        ["events", "virtual_s", "wall_s", "virtual_per_wall", "converged_after_s", "dropped_messages"]
    {
        assert!(report[field].is_number(), "{field} in {report}");
    }
}

#[test]
fn wrong_usage_is_exit_code_2() {
    for arguments in [
        "",
        "run",
        "run nonsense --seed 1",
        "run network --seed x",
        "list --all --json",
        "run network --seed 1 --nodes 2",
        "sweep network --seeds 5..5",
        "sweep network --seeds 5",
        "sweep network --seeds x..9",
        "sweep network --seeds 0..4 --jobs 0",
    ] {
        let output = rumour_sim(arguments);
        assert_eq!(code(&output), 2, "`{arguments}`: {}", errors(&output));
        assert!(output.stdout.is_empty() && !output.stderr.is_empty());
    }
    assert!(
        errors(&rumour_sim("run nonsense --seed 1")).contains("list --all"),
        "it should point to the list"
    );
}

#[test]
fn replay_verifies_the_trace_hash() {
    let hash =
        json(&rumour_sim("run network --seed 3 --nodes 4 --json"))["trace_hash"].as_str().unwrap().to_owned();
    let same = rumour_sim(&format!("replay network --seed 3 --nodes 4 --expect-hash {hash}"));
    assert_eq!(code(&same), 0, "{}", errors(&same));
    let other = rumour_sim(&format!("replay network --seed 4 --nodes 4 --expect-hash {hash}"));
    assert_eq!(code(&other), 1);
    assert!(errors(&other).contains(&hash));
}

#[test]
fn trace_file_has_one_line_per_event() {
    let path = std::env::temp_dir().join(format!("rumour-sim-trace-{}", std::process::id()));
    let output = rumour_sim(&format!("run network --seed 3 --nodes 4 --json --trace {}", path.display()));
    let trace = std::fs::read_to_string(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    let events = trace.lines().filter(|line| !line.contains(" script ")).count();
    assert_eq!(events as u64, json(&output)["events"].as_u64().unwrap());
    assert!(trace.contains("partition"), "the file must contain the script's actions");
}

#[test]
fn sweep_result_is_independent_of_job_count() {
    let (one, four) = (
        rumour_sim("sweep network --seeds 0..6 --jobs 1 --json"),
        rumour_sim("sweep network --seeds 0..6 --jobs 4 --json"),
    );
    assert_eq!((code(&one), code(&four)), (0, 0), "{}", errors(&one));
    let (one, four) = (json(&one), json(&four));
    assert_eq!(one["runs"], 6);
    assert_eq!(one["failures"], serde_json::json!([]));
    for field in ["trace_hash", "events", "virtual_s", "dropped_messages"] {
        assert_eq!(one[field], four[field], "{field}");
    }
}

#[test]
fn scenario_files_are_run_compared_and_checked() {
    let folder = std::env::temp_dir().join(format!("rumour-sim-files-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(folder.join(name), text).unwrap();
        folder.join(name).display().to_string()
    };
    file("rumour.toml", "redis = '0.0.0.0:6379'\n[[namespaces]]\nname = 'q'\nprefix = 'w'\nwrite = 'quorum'");
    let text =
        "duration = '1s'\n[[nodes]]\ncount = 2\n[[workloads]]\nkeys = 5\n[expect]\nwrite_latency_max = '0ms'";
    let (fast, safe) =
        (file("fast.toml", text), file("safe.toml", &format!("config = 'rumour.toml'\n{text}")));

    let (met, missed) =
        (rumour_sim(&format!("run {fast} --seed 1 --json")), rumour_sim(&format!("run {safe} --seed 1")));
    assert_eq!((code(&met), code(&missed)), (0, 1), "{}", errors(&met));
    assert!(errors(&missed).contains("not simulated: redis"));
    assert!(String::from_utf8_lossy(&missed.stdout).contains("MISSED write_latency_max = 0 ms"));
    let compared = json(&rumour_sim(&format!("compare {fast} {safe} --seeds 1..3 --json")));
    let [first, second] = ["first", "second"].map(|side| &compared[side]["runs"][0]["figures"]);
    assert_eq!(first, &json(&met)["figures"]);
    assert_eq!((&first["requests"], &second["write_latency_p50_ms"]), (&second["requests"], &2.into()));

    let misspelt = file("misspelt.toml", &text.replace("keys", "kyes"));
    for (arguments, problem) in [
        (
            format!("sweep {misspelt} --seeds 0..2"),
            "misspelt.toml line 5: unknown key \"kyes\": did you mean `keys`?",
        ),
        (format!("run {fast}.missing --seed 1"), "cannot read"),
        (format!("run {fast} --seed 1 --nodes 4"), "change the file"),
        (format!("run {fast} --seed 1 --report {fast}"), "overwritten"),
        (format!("run {fast} --seed 1 --report {fast}.html --key nobody"), "no workload has"),
    ] {
        let output = rumour_sim(&arguments);
        assert!(code(&output) == 2 && errors(&output).contains(problem), "{arguments}: {}", errors(&output));
    }
    std::fs::remove_dir_all(&folder).unwrap();
}
