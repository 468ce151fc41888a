//! Strong keys across processes, the checks of their settings, and `rumour locks`.

use std::path::PathBuf;

use crate::support::{
    Node, PATIENCE, Reply, Spec, TempDir, assert_contains, cluster_with, run, wait_for, wait_value,
};

pub(crate) fn settings(dir: &TempDir, prefix: &str) -> PathBuf {
    let namespace =
        format!("[[namespaces]]\nname = 'locks'\nprefix = '{prefix}:'\nstrong = true\nlease_limit = '0s'\n");
    dir.write(&format!("{prefix}.toml"), &namespace)
}

fn command(node: &Node, words: &[&str]) -> Result<String, String> {
    let output = node.run(words);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Sends a command until the group has a leader.
pub(crate) fn say(node: &Node, words: &str) -> Reply {
    wait_value(words, || node.say(words), |reply| !reply.is_error("NOQUORUM"))
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_rolling_restart_keeps_a_lock_and_reset_discards_it() {
    let dir = TempDir::new();
    let config = settings(&dir, "lock").display().to_string();
    let mut nodes = cluster_with(&dir, 3, |spec| spec.with("--config", &config));
    assert!(command(&nodes[0], &["locks"]).unwrap().starts_with("there is no lock group"));
    assert_eq!(say(&nodes[0], "SET lock:a me NX PX 600000"), Reply::ok());
    let fence = say(&nodes[1], "RUMOUR.FENCE lock:a me");
    for at in 0..nodes.len() {
        nodes[at].terminate();
        nodes[at] = nodes[at].spec.clone().seed(nodes[(at + 1) % 3].spec.peer()).start();
        wait_for("the node is ready", PATIENCE, || command(&nodes[at], &["health", "--ready"]));
        assert_eq!(say(&nodes[at], "RUMOUR.FENCE lock:a me"), fence);
    }
    let shown = wait_for("the group is listed", PATIENCE, || command(&nodes[0], &["locks"]));
    assert_contains(&shown, &["(leader)", "after 0 incomplete", "keys 1"]);
    wait_for("the group is reset", PATIENCE, || command(&nodes[0], &["locks", "reset"]));
    assert_eq!(say(&nodes[0], "GET lock:a"), Reply::Nil);
}

#[test]
fn keys_are_refused_while_members_disagree_about_their_prefix() {
    let dir = TempDir::new();
    let config = settings(&dir, "lock").display().to_string();
    let first = cluster_with(&dir, 1, |spec| spec.with("--config", &config)).remove(0);
    let mut plain = Spec::keyed(&dir, "plain").seed(first.spec.peer()).serve();
    plain.wait_member(PATIENCE);
    for node in [&first, &plain] {
        wait_for("the key is refused", PATIENCE, || match node.say("GET lock:a") {
            Reply::Error(error) if error.contains("disagree about the strong prefix \"lock:\"") => Ok(()),
            other => Err(format!("{other:?}")),
        });
        assert_eq!(node.say("SET other v"), Reply::ok());
    }
    plain.terminate();
    let agreeing = plain.spec.clone().with("--config", &config).serve();
    agreeing.client().wait_reply("SET lock:a v", &Reply::ok());
}

#[test]
fn status_names_what_is_in_quarantine_and_counts_keys_without_an_expiry() {
    let dir = TempDir::new();
    let namespaces = [("lock", "1s"), ("slow", "1h"), ("data", "0s")].map(|(name, limit)| {
        format!(
            "[[namespaces]]\nname = '{name}'\nprefix = '{name}:'\nstrong = true\nlease_limit = '{limit}'\n"
        )
    });
    dir.write("rumour.toml", &namespaces.concat());
    let node = Spec::keyed(&dir, "a").with("--lease-limit", "1h").serve();
    for set in ["SET lock:job a", "SET lock:timed a PX 1000", "SET data:k v"] {
        node.client().wait_reply(set, &Reply::ok());
    }
    for write in ["SET slow:a v NX PX 1000", "INCR slow:n", "EVAL redis.call('SET',KEYS[1],1) 1 slow:a"] {
        assert_contains(&say(&node, write).error(), &["TRYAGAIN", "quarantine for another 3"]);
    }
    let shown = wait_for("the group is listed", PATIENCE, || command(&node, &["locks"]));
    let quarantined = Vec::from_iter(shown.lines().filter(|line| line.contains("in quarantine")));
    assert!(matches!(quarantined[..], [line] if line.contains("\"slow:\"")), "{shown}");
    assert!(
        shown.contains("the Rust API grants no locks") && shown.contains("without an expiry: 1;"),
        "{shown}"
    );
    let is_warned = || node.status()["warnings"].to_string().contains("strong keys have no expiry");
    assert!(is_warned());
    assert_eq!(say(&node, "DEL lock:job"), Reply::Number(1));
    assert!(!is_warned());
}

#[test]
fn check_start_and_reload_warn_about_an_odd_prefix() {
    let dir = TempDir::new();
    let spec = Spec::keyed(&dir, "a");
    let strong = "name = 'a'\nkey_file = 'cluster.key'\n[[namespaces]]\nname = 'locks'\nprefix = 'lock:*'\nstrong = true\n";
    dir.write("rumour.toml", strong);
    let checked = run(dir.path(), &["config", "check"]);
    let warning = "strong namespace \"locks\" has a wildcard or a placeholder, and is matched literally: did you mean \"lock:\"?";
    assert!(
        checked.status.success() && String::from_utf8_lossy(&checked.stderr).contains(warning),
        "{checked:?}"
    );
    let node = spec.serve();
    node.wait_log(warning);
    dir.write("rumour.toml", &format!("{strong}[[namespaces]]\nname = 'users'\nprefix = 'user:\u{200B}'\n"));
    node.signal("HUP");
    node.wait_log("(U+200B), and is matched literally: did you mean \"user:\"?");
}
