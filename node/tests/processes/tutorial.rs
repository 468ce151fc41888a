//! Runs the `sh` blocks of `docs/start/tutorial.md` in one shell, and compares their output with its `text` blocks.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::support::{PATIENCE, Process, TempDir, free_ports, rumour, wait_for};

const BLOCK_END: &str = "end-of-block";

/// Kills the shell's process group on drop, which includes the demo.
struct Shell(Process);

impl Drop for Shell {
    fn drop(&mut self) {
        let kill = format!("kill -s KILL -- -{}", self.0.id());
        let _ = Command::new("/bin/sh").args(["-c", &kill]).output();
    }
}

#[test]
fn tutorial_runs_as_written() {
    let base = free_ports(23);
    let mut page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/start/tutorial.md")).unwrap();
    for offset in 0..23 {
        for before in [' ', ':'] {
            page = page.replace(&format!("{before}{}", 7400 + offset), &format!("{before}{}", base + offset));
        }
    }

    // The binary is already built.
    let mut script = "cargo() { :; }\n".to_owned();
    let mut expected = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        if let Some(commands) = block.strip_prefix("sh\n") {
            script += &format!("{commands}echo {BLOCK_END}\n");
            expected.push(None);
        } else {
            *expected.last_mut().unwrap() = Some(block.strip_prefix("text\n").unwrap());
        }
    }

    let output = run_script(&checkout(base), &script);
    assert_eq!(output.matches(BLOCK_END).count(), expected.len(), "{output}");
    for (printed, shown) in output.split(BLOCK_END).zip(expected) {
        let Some(shown) = shown else { continue };
        assert!(is_shown_as(printed, shown), "the tutorial shows:\n{shown}\nbut the output is:\n{printed}");
    }
}

/// Returns a folder whose `target/demo/rumour` uses these ports, and prints replies as it does at a terminal.
fn checkout(base: u16) -> TempDir {
    let dir = TempDir::new();
    let binary = rumour(dir.path(), &[]).get_program().to_string_lossy().into_owned();
    let wrapper = format!(
        r#"#!/bin/sh
        command=$1; shift
        case $command in demo) flags='--base-port {base}' ;; cli) flags=--no-raw ;; esac
        exec '{binary}' "$command" $flags "$@""#
    );
    fs::create_dir_all(dir.path().join("target/demo")).unwrap();
    fs::set_permissions(dir.write("target/demo/rumour", &wrapper), Permissions::from_mode(0o755)).unwrap();
    dir
}

fn run_script(dir: &TempDir, script: &str) -> String {
    let create = |name: &str| File::create(dir.path().join(name)).unwrap();
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    let mut command = Command::new("/bin/sh");
    command.args(["-ec", script]).current_dir(dir.path()).env_clear().env("PATH", "/usr/bin:/bin");
    command.stdin(Stdio::null()).stdout(create("out")).stderr(create("err")).process_group(0);
    let mut shell = Shell(Process::spawn(&mut command));
    let status = wait_for("the tutorial ends", 3 * PATIENCE, || {
        shell.0.0.try_wait().unwrap().ok_or_else(|| read("out") + &read("err"))
    });
    assert!(status.success(), "{}{}", read("out"), read("err"));
    read("out")
}

/// Compares two texts apart from their spacing. In `shown`, `…` stands for any text.
fn is_shown_as(printed: &str, shown: &str) -> bool {
    let normalize = |text: &str| format!("^{}$", String::from_iter(text.split_whitespace()));
    let printed = normalize(printed);
    let shown = normalize(shown);
    shown.split('…').try_fold(printed.as_str(), |rest, part| Some(rest.split_once(part)?.1)).is_some()
}
