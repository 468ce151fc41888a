//! Child processes, and the directories and ports that they need.

use std::borrow::BorrowMut;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::{PATIENCE, wait_for};

/// A child process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    #[track_caller]
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let program = command.get_program().to_owned();
        Self(command.spawn().unwrap_or_else(|error| panic!("{program:?} does not start: {error}")))
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Kills the process with SIGKILL and waits for it.
    pub(crate) fn kill(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    #[track_caller]
    pub(crate) fn wait_end(&mut self, within: Duration) -> ExitStatus {
        wait_for("the process ends", within, || {
            self.0.try_wait().expect("it can be asked").ok_or("it runs".to_owned())
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Sends a signal by name, such as `TERM`. Uses the shell, because minimal systems have no `kill` program.
pub(crate) fn send_signal(id: u32, name: &str) {
    let sent = Command::new("/bin/sh").args(["-c", &format!("kill -s {name} {id}")]).status();
    assert!(sent.expect("there is a shell").success());
}

/// Returns the resident memory of a process in bytes.
pub(crate) fn resident_bytes(id: u32) -> u64 {
    bytes_in_proc(&format!("{id}/status"), "VmRSS:")
}

/// Returns a size from a file under `/proc` that lists them in KiB.
pub(crate) fn bytes_in_proc(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{file}")).expect("Linux has this file");
    let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("the size is listed");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
}

/// A directory that is removed with its last clone, unless the test failed.
#[derive(Clone)]
pub(crate) struct TempDir(Arc<PathBuf>);

impl TempDir {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("rumour-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let path =
            option_env!("CARGO_TARGET_TMPDIR").map_or_else(std::env::temp_dir, PathBuf::from).join(name);
        std::fs::create_dir_all(&path).expect("a directory for the test");
        Self(Arc::new(path))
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
        if Arc::strong_count(&self.0) == 1 && !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(self.path());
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

/// Runs a command to completion. Panics after `PATIENCE`.
pub(crate) fn finish(mut command: impl BorrowMut<Command>, what: &str) -> Output {
    let mut child =
        command.borrow_mut().stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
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

/// Runs a command that must succeed. Returns its standard output, followed by its standard error.
#[track_caller]
pub(crate) fn printed_by(command: &mut Command) -> String {
    let what = format!("{command:?}");
    let output = finish(command, &what);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{what}: {text}");
    text
}

fn read_all(mut pipe: impl Read + Send + 'static) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).expect("a pipe can be read");
        bytes
    })
}

/// Checks the exit code and that standard error has one line, which it returns.
#[track_caller]
pub(crate) fn one_line(output: &Output, code: i32) -> String {
    let text = String::from_utf8(output.stderr.clone()).expect("text");
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert_eq!(text.lines().count(), 1, "{text}");
    text
}
