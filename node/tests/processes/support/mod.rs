//! Shared helpers of the process tests: temporary directories, free ports, node processes and polling.

mod node;
mod redis;

use std::ffi::OsStr;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub(crate) use node::{Node, Spec, cluster, cluster_with};
pub(crate) use redis::{Client, Contents, Reply, Type, write_keys, written};

/// The default time limit for any wait.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// A directory that is removed when the test ends, unless the test failed.
pub(crate) struct TempDir(PathBuf);

impl TempDir {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("processes-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        std::fs::create_dir_all(&path).expect("a directory for the test");
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Writes a file with this text into the directory and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.join(name);
        std::fs::write(&path, text).expect("the directory takes files");
        path
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

/// Returns the first of `count` consecutive ports that are free for both UDP and TCP.
///
/// The ports are below the ephemeral range, because an ephemeral port that was released may be used by an
/// outgoing connection a moment later.
pub(crate) fn free_ports(count: u16) -> u16 {
    const FIRST: u16 = 12_000;
    const SPAN: u16 = 20_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Start at an offset derived from the process ID, so that concurrent runs rarely collide.
    let start = u16::try_from(std::process::id() % 1_000).unwrap_or(0) * 20;
    for _ in 0..1_000 {
        let offset = NEXT.fetch_add(count, Ordering::Relaxed);
        let first = FIRST + start.wrapping_add(offset) % SPAN;
        if (first..first + count).all(is_free) {
            return first;
        }
    }
    panic!("no {count} free ports in a row");
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(local(port)).is_ok() && UdpSocket::bind(local(port)).is_ok()
}

pub(crate) fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns a `rumour` command that runs in `dir` with an empty environment, so that it reads no configuration
/// by accident. `RUMOUR_TEST_BINARY` names another binary, to show that a test fails with an earlier release.
pub(crate) fn rumour(dir: &Path, args: &[&str]) -> Command {
    let binary = std::env::var_os("RUMOUR_TEST_BINARY");
    let mut command = Command::new(binary.unwrap_or_else(|| env!("CARGO_BIN_EXE_rumour").into()));
    command.args(args).current_dir(dir).env_clear().stdin(Stdio::null());
    command
}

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

/// Sends a signal by name, such as `TERM`. Uses the shell, because minimal systems have no `kill` program.
pub(crate) fn send_signal(child: &std::process::Child, name: &str) {
    let sent = Command::new("/bin/sh").args(["-c", &format!("kill -s {name} {}", child.id())]).status();
    assert!(sent.expect("there is a shell").success());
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

/// Runs `rumour` with these arguments to completion. Panics after `PATIENCE`.
pub(crate) fn run(dir: &Path, args: &[&str]) -> Output {
    finish(rumour(dir, args), &args.join(" "))
}

/// Runs a command to completion. Panics after `PATIENCE`.
pub(crate) fn finish(mut command: Command, what: &str) -> Output {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let deadline = Instant::now() + PATIENCE;
    // Read concurrently, because the output may exceed the pipe buffers.
    let stdout = read_all(child.stdout.take().expect("a pipe"));
    let stderr = read_all(child.stderr.take().expect("a pipe"));
    let in_time = loop {
        let ended = child.try_wait().expect("it can be waited for").is_some();
        if ended || Instant::now() > deadline {
            break ended;
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    let _ = child.kill();
    let status = child.wait().expect("it has ended");
    let [stdout, stderr] = [stdout, stderr].map(|read| read.join().expect("its output"));
    let output = Output { status, stdout, stderr };
    assert!(in_time, "`{what}` did not end in {PATIENCE:?}: {output:?}");
    output
}

fn read_all(mut pipe: impl Read + Send + 'static) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).expect("a pipe can be read");
        bytes
    })
}

/// Creates a cluster key file in the directory with `rumour keygen` and returns its path.
pub(crate) fn keygen(dir: &TempDir, name: &str) -> PathBuf {
    let output = run(dir.path(), &["keygen", "--out", name]);
    assert!(output.status.success(), "{output:?}");
    dir.path().join(name)
}

/// Checks the exit code and that standard error has one line, which it returns.
#[track_caller]
pub(crate) fn one_line(output: &Output, code: i32) -> String {
    let text = String::from_utf8(output.stderr.clone()).expect("text");
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert_eq!(text.lines().count(), 1, "{text}");
    text
}

/// Polls `ask` until it succeeds. Panics with the last error after `within`.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, within: Duration, mut ask: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        // The limit applies to the polled state, so a poll that started in time still counts.
        let late = began.elapsed() > within;
        match ask() {
            Ok(answer) => return answer,
            Err(why) if late => panic!("not within {within:?}: {what}; last: {why}"),
            Err(_) => std::thread::sleep(Duration::from_millis(50)),
        }
    }
}
