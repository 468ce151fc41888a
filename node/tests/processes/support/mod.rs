//! The helpers of the process tests: the shared launcher and client, and what only these tests need.

mod keys;
mod names;
mod writer;

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

pub(crate) use keys::{Contents, Type, wait_all_hold, write_keys, written};
pub(crate) use names::Names;
pub(crate) use writer::{Writer, check_replies};

pub(crate) use crate::shared::node::{
    Node, Spec, cluster, cluster_with, is_caught_up, keygen, rumour, run, run_line, wait_all_list,
};
pub(crate) use crate::shared::process::{
    Process, TempDir, finish, free_ports, local, one_line, printed_by, send_signal,
};
pub(crate) use crate::shared::reply::Reply;
pub(crate) use crate::shared::resp::Client;
pub(crate) use crate::shared::{PATIENCE, assert_contains, eventually, wait_for, wait_value};

/// Replaces the command's program with `program`, inserting `first_args` before the existing arguments. The
/// program is either a wrapper or another binary that takes the same flags. Its output is discarded.
pub(crate) fn run_by(command: &mut Command, program: &Path, first_args: &[&OsStr]) {
    let mut other = Command::new(program);
    other.args(first_args).args(command.get_args()).env_clear();
    other.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if let Some(dir) = command.get_current_dir() {
        other.current_dir(dir);
    }
    *command = other;
}

/// Makes writes beyond 50 kB per file fail as on a full disk, and makes file permissions apply to root as
/// well.
pub(crate) fn with_small_files(command: &mut Command) {
    const SCRIPT: &str = r#"trap '' XFSZ; ulimit -f 100
        [ "$(id -u)" = 0 ] && exec setpriv --bounding-set -dac_override,-dac_read_search "$0" "$@"
        exec "$0" "$@""#;
    let program = command.get_program().to_owned();
    run_by(command, Path::new("/bin/sh"), &["-c".as_ref(), SCRIPT.as_ref(), &program]);
}
