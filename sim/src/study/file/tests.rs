use std::time::Duration;

use super::parse;
use crate::study::plan::Link;

const START: &str = "duration = '1m'\n[[nodes]]\ncount = 2\nzone = 'east'\n[[nodes]]\nzone = 'west'\n";

#[test]
fn mistakes_name_their_line_and_a_remedy() {
    for (rest, line, remedy) in [
        ("cuont = 3", 1, "did you mean `count`?"),
        ("count = 99", -1, "at most 100 nodes"),
        ("joins_at = '2m'", 1, "earlier time"),
        ("[workloads]", 1, "double brackets"),
        ("[[workload]]", 1, "did you mean `workloads`?"),
        ("[settings]\n\nreplicsa = 3", 3, "did you mean `replicas`?"),
        ("[settings]\nmax_memory = '50%'", 1, "set max_memory to a size"),
        ("[settings]\naccept_loss_after = '1s'", 1, "at least 2m"),
        ("[[settings.namespaces]]\nname = 'a'\nprefix = 'a'\nttl = 'soon'", 4, "ttl"),
        ("[[links]]\ndelay = 20", 2, "with a unit"),
        ("[[links]]\nloss = 5", 2, "\"100%\""),
        ("[[links]]\nfrom = 'est'\nloss = 0", 2, "did you mean"),
        ("[[links]]\nbandwidth = 'fast'", 2, "100mbit"),
        ("[[workloads]]\ntype = 'countr'", 2, "did you mean `counter`?"),
        ("[[workloads]]\nrate = 1e9", 1, "10 million requests"),
        ("[[workloads]]\nrate = 1e5\ntimeout = '1m'", 1, "can wait at once"),
        ("[[workloads]]\nkeys = 2000000", 1, "a million keys"),
        ("[[workloads]]\nvalue_size = '1mb'", 1, "2 GB"),
        ("[[workloads]]\nprefix = 'a'\n[[workloads]]\nprefix = 'a1'", 3, "another prefix"),
        ("[[workloads]]\nexpect.conflicts = 0", 2, "move it to [expect]"),
        ("[[faults]]\nkind = 'crahs'", 2, "did you mean `crash`?"),
        ("[[faults]]\nat = '1s'", 1, "`kind` is missing"),
        ("[[faults]]\nkind = 'crash'\nat = '1s'", 1, "which `nodes`"),
        ("[[faults]]\nkind = 'crash'\nevery = '9s'", 1, "needs a length"),
        ("[[faults]]\nkind = 'crash'\nloss = 1", 1, "`loss` does not apply"),
        ("[[faults]]\nkind = 'partition'\nat = '1s'\nnodes = ['east', 'west']", 1, "no node is left"),
        ("[[workloads]]\nlease = '1s'", 1, "`lease` needs type = \"lock\""),
        ("[[workloads]]\ntype = 'queue'\nwrites = 1", 1, "`writes` needs type"),
        ("[[workloads]]\ntype = 'queue'\nworkers = 1001", 1, "at most 1000"),
        ("[[workloads]]\ntype = 'load'", 1, "load_within"),
        ("[[workloads]]\nretries = -1", 2, "whole number"),
        ("[[workloads]]\nretries = 4294967295", 1, "at most 100"),
        ("[[workloads]]\nexpect.lost_jobs = 0", 2, "type = \"queue\""),
        ("[[faults]]\nkind = 'rollout'\nshutdown = 'stpo'", 3, "stop"),
        ("[[faults]]\nkind = 'rollout'\nnew_names = true\nfor = '1s'", 1, "remove `for`"),
        ("[[faults]]\nkind = 'forget'\nevery = '1s'", 1, "`every` does not apply"),
        ("count = 60\n[[faults]]\nkind = 'rollout'\nnew_names = true\nat = '1s'", 2, "counting new names"),
        ("[expect]\ndouble_holders = 0", 2, "type = \"lock\""),
        ("[expect]\nlost_write = 0", 2, "did you mean `lost_writes`?"),
        ("[expect]\nstaleness_p99 = '< 200'", 2, "with a unit"),
        ("\"\\u001b[2J\" = 1", 1, "\\u{1b}"),
    ] {
        let message = parse("s.toml", &format!("{START}{rest}"), None).err().unwrap().to_string();
        let place = format!("s.toml line {}: ", 6 + line);
        assert!(message.starts_with(&place) && message.contains(remedy), "{rest:?} gave {message}");
    }
}

#[test]
fn long_runs_of_large_clusters_are_refused() {
    let message = parse("s", "duration = '1h'\n[[nodes]]\ncount = 100", None).err().unwrap().to_string();
    assert!(message.starts_with("s line 1: ") && message.contains("at most 1000s"), "{message}");
}

#[test]
fn later_links_override_only_what_they_set() {
    let links = "[[links]]\nbetween_zones = true\ndelay = '30ms'\nloss = '1%'\n\
        [[links]]\nfrom = 'west'\nto = 'east-2'\none_way = true\nbandwidth = '8mbit'\njitter = '100us'";
    let plan = parse("s", &format!("{START}{links}"), None).unwrap();
    let far = Link { delay_ms: 30, loss: 0.01, ..Link::DEFAULT };
    let thin = Link { jitter_ms: 1, bandwidth: 1_000_000.try_into().ok(), ..far };
    assert_eq!([plan.links[0][1], plan.links[1][2], plan.links[2][1]], [Link::DEFAULT, far, thin]);
}

#[test]
fn letter_case_and_line_ends_do_not_matter() {
    let text = format!(
        "{START}[[faults]]\nkind = 'rolling_restart'\nat = '1s'\nnodes = 'east'\n[settings]\nmax-memory = '1mb'"
    );
    let plan = parse("s", &text.to_uppercase().replace('\n', "\r\n"), None).unwrap();
    assert_eq!((plan.duration, &plan.faults[0].nodes), (Duration::from_secs(60), &vec![0, 1]));
    assert_eq!(plan.nodes[2].settings.max_memory, Some(rumour::internals::MaxMemory::Bytes(1_000_000)));
}

#[test]
fn a_group_overrides_the_settings_of_all_nodes() {
    let text = format!("{START}settings.weight = 2\n[settings]\nweight = 5\nreplicas = 2\nredis = 'off'");
    let plan = parse("s", &text, None).unwrap();
    let weights = Vec::from_iter(plan.nodes.iter().map(|node| (&*node.name, node.settings.weight.unwrap())));
    assert_eq!(weights, [("east-1", 5), ("east-2", 5), ("west-1", 2)]);
    assert!(plan.nodes[2].settings.replicas.is_some());
    assert_eq!(Vec::from_iter(plan.ignored), ["redis"]);
}

#[test]
fn new_names_inherit_links_and_clients_and_can_have_faults() {
    let rest = "[[links]]\nfrom = 'west-1'\ndelay = '30ms'\n[[workloads]]\nnodes = 'west-1'\n\
        [[faults]]\nkind = 'crash'\nnodes = 'west-3'\nat = '50s'\n\
        [[faults]]\nkind = 'rollout'\nnew_names = true\nnodes = 'west'\nat = '20s'\n\
        [[faults]]\nkind = 'rollout'\nnew_names = true\nnodes = 'west'\nat = '1s'";
    let plan = parse("s", &format!("{START}{rest}"), None).unwrap();
    assert_eq!(Vec::from_iter(plan.faults.iter().flat_map(|fault| fault.nodes.clone())), [4, 3, 2]);
    assert_eq!(plan.workloads[0].nodes, [2, 3, 4]);
    assert_eq!(plan.links[4][0].delay_ms, 30);
}
