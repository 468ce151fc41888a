//! Tests of the warnings about environment variables that are not settings.

use crate::support::{Spec, TempDir, assert_contains, finish, keygen, printed_by, rumour};

/// Returns the warnings of a successful `rumour config check`.
fn warnings(variables: &[(&str, &str)]) -> String {
    let dir = TempDir::new();
    keygen(&dir, "cluster.key");
    let mut check = rumour(dir.path(), &["config", "check", "--name", "a", "--key-file", "cluster.key"]);
    let output = finish(check.envs(variables.iter().copied()), "config check");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn check_suggests_the_right_name_and_omits_the_value() {
    let cases = [
        ("RUMOUR_SEED", "RUMOUR_SEEDS?"),
        ("RUMOR_SEEDS", "RUMOUR_SEEDS?"),
        ("rumour_seeds", "RUMOUR_SEEDS?"),
        ("RUMOUR_SEEDS ", "RUMOUR_SEEDS?"),
        ("RUMOUR_PASSWORD", "RUMOUR_REDIS_PASSWORD_FILE"),
        ("RUMOUR_CLUSTER_KEY", "RUMOUR_KEY_FILE"),
        ("RUMOUR_MAXMEMORY_POLICY", "RUMOUR_EVICTION?"),
        ("RUMOUR_REDIS_PORT", "RUMOUR_REDIS?"),
        ("RUMOUR_CONFIG_FILE", "RUMOUR_CONFIG?"),
        ("RUMOUR_SNAPSHOT_DIR", "RUMOUR_SNAPSHOTS?"),
        ("RUMOUR_NAMESPACES", "only the configuration file"),
        ("RUMOUR_XYZZY", "--help"),
    ];
    let said = warnings(&cases.map(|(name, _)| (name, "sesame")));
    for (name, advice) in cases {
        let is_warning = |line: &str| line.contains(&format!("{name:?}")) && line.contains(advice);
        assert!(said.lines().any(is_warning), "{name}: {said}");
    }
    assert!(!said.contains("sesame"), "{said}");
}

#[test]
fn start_warns_in_the_log_or_before_its_error() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").start_as(|command| {
        command.env("RUMOUR_SEED", "x").env("RUMOUR_LOG_JSON", "1");
    });
    node.wait_log("did you mean RUMOUR_SEEDS?");
    assert!(node.log().lines().all(|line| line.starts_with('{')), "{}", node.log());

    let failed = finish(Spec::bare(&dir, "b").command().env("RUMOUR_KEY", "x"), "run");
    assert_contains(&String::from_utf8_lossy(&failed.stderr), &["mean RUMOUR_KEY_FILE", "no cluster key"]);
}

#[test]
fn service_links_of_kubernetes_and_empty_variables_cause_no_warning() {
    let variables = [
        ("RUMOUR_SERVICE_HOST", "127.0.0.1"),
        ("RUMOUR_SERVICE_PORT", "6379"),
        ("RUMOUR_SERVICE_PORT_REDIS_PORT", "6379"),
        ("RUMOUR_PORT", "tcp://127.0.0.1:6379"),
        ("RUMOUR_REDIS_PORT", "tcp://127.0.0.1:6379"),
        ("RUMOUR_PORT_6379_TCP", "tcp://127.0.0.1:6379"),
        ("RUMOUR_PEERS_PORT_7400_UDP_ADDR", "127.0.0.1"),
        ("RUMOUR_PEERS_PORT_7400_UDP_PORT", "7400"),
        ("RUMOUR_PEERS_PORT_7400_UDP_PROTO", "udp"),
        ("RUMOUR_SEED", ""),
    ];
    assert_eq!(warnings(&variables), "");
}

/// Returns the help of a command and of all commands below it.
fn help_of_all(dir: &TempDir, command: &[&str]) -> String {
    let help = printed_by(rumour(dir.path(), command).arg("--help"));
    let listed = help.lines().skip_while(|line| *line != "Commands:").take_while(|line| !line.is_empty());
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let below = names.filter(|name| !["", "help"].contains(name));
    String::from_iter(below.map(|name| help_of_all(dir, &[command, &[name]].concat()))) + &help
}

#[test]
fn no_variable_of_any_command_causes_a_warning() {
    let dir = TempDir::new();
    let help = help_of_all(&dir, &[]);
    let names = Vec::from_iter(help.split("[env:").skip(1).filter_map(|rest| rest.trim().split(']').next()));
    assert!(names.contains(&"RUMOUR_HISTORY_FILE"), "{names:?}");
    // This command warns too, but parses no value.
    let mut schema = rumour(dir.path(), &["config", "schema"]);
    let output = finish(schema.envs(names.iter().map(|name| (name, "x"))), "config schema");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}
