//! The launcher of `rumour` processes: commands, nodes and clusters.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::http::request;
use super::process::{Process, TempDir, finish, free_ports, local, one_line, resident_bytes, send_signal};
use super::reply::Reply;
use super::resp::Client;
use super::{PATIENCE, eventually, wait_for};

/// Returns the `rumour` binary of this build. `RUMOUR_TEST_BINARY` names another one, to show that a test fails
/// with an earlier release.
pub(crate) fn binary() -> PathBuf {
    let named = std::env::var_os("RUMOUR_TEST_BINARY").map(PathBuf::from);
    // Cargo names the binary only to the tests of its own package. The benchmarks are built beside it.
    let beside = || std::env::current_exe().expect("this program has a path").with_file_name("rumour");
    named.or(option_env!("CARGO_BIN_EXE_rumour").map(PathBuf::from)).unwrap_or_else(beside)
}

/// Returns a `rumour` command that runs in `dir` with an empty environment, so that it reads no configuration
/// by accident.
pub(crate) fn rumour(dir: &Path, args: &[&str]) -> Command {
    isolated(&binary(), dir, args)
}

fn isolated(program: &Path, dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).env_clear().stdin(Stdio::null());
    command
}

/// Runs `rumour` with these arguments to completion. Panics after `PATIENCE`.
pub(crate) fn run(dir: &Path, args: &[&str]) -> Output {
    finish(rumour(dir, args), &args.join(" "))
}

/// Like [`run`], with the arguments separated by spaces.
pub(crate) fn run_line(dir: &TempDir, words: &str) -> Output {
    run(dir.path(), &Vec::from_iter(words.split_whitespace()))
}

/// Creates a cluster key file in the directory with `rumour keygen` and returns its path.
pub(crate) fn keygen(dir: &TempDir, name: &str) -> PathBuf {
    let output = run(dir.path(), &["keygen", "--out", name]);
    assert!(output.status.success(), "{output:?}");
    dir.path().join(name)
}

/// Returns whether a node with this status knows `members` members and has caught up on the slots that it owns.
pub(crate) fn is_caught_up(status: &Value, members: usize) -> bool {
    let known = &status["configuration"];
    known["members"].as_array().map(Vec::len) == Some(members) && known["caught_up"] == true
}

/// The command line of a node. Starting the same spec again creates the node's next incarnation.
#[derive(Clone)]
pub(crate) struct Spec {
    pub(crate) name: String,
    pub(crate) binary: PathBuf,
    pub(crate) dir: TempDir,
    first_port: u16,
    args: Vec<String>,
}

impl Spec {
    /// Creates a spec without credentials or seeds.
    pub(crate) fn bare(dir: &TempDir, name: &str) -> Self {
        let first_port = free_ports(3);
        let spec = Self {
            name: name.to_owned(),
            binary: binary(),
            dir: dir.clone(),
            first_port,
            args: vec!["run".into()],
        };
        let (peer, redis, admin) = (spec.peer(), spec.redis(), spec.admin());
        spec.with("--name", name)
            .with("--listen", &local(peer).to_string())
            .with("--redis", &local(redis).to_string())
            .with("--admin", &local(admin).to_string())
    }

    /// Creates a spec with this cluster key.
    pub(crate) fn new(dir: &TempDir, name: &str, key_file: &Path) -> Self {
        Self::bare(dir, name).with("--key-file", &key_file.display().to_string())
    }

    /// Creates a spec with the key `cluster.key` of the directory, which is generated if there is none.
    pub(crate) fn keyed(dir: &TempDir, name: &str) -> Self {
        let key = dir.path().join("cluster.key");
        Self::new(dir, name, &if key.exists() { key } else { keygen(dir, "cluster.key") })
    }

    pub(crate) fn with(mut self, flag: &str, value: &str) -> Self {
        self.args.extend([flag.to_owned(), value.to_owned()]);
        self
    }

    /// Replaces the value of a flag that the spec already has.
    pub(crate) fn replacing(mut self, flag: &str, value: &str) -> Self {
        let at = self.args.iter().position(|arg| arg == flag).expect("the spec has this flag");
        value.clone_into(&mut self.args[at + 1]);
        self
    }

    pub(crate) fn seed(self, port: u16) -> Self {
        self.with("--seed", &local(port).to_string())
    }

    pub(crate) fn peer(&self) -> u16 {
        self.first_port
    }

    pub(crate) fn redis(&self) -> u16 {
        self.first_port + 1
    }

    pub(crate) fn admin(&self) -> u16 {
        self.first_port + 2
    }

    /// Starts the node without waiting for it.
    pub(crate) fn start(&self) -> Node {
        self.start_as(|_| ())
    }

    /// Starts the node after `surround` has customised the command.
    pub(crate) fn start_as(&self, surround: impl FnOnce(&mut Command)) -> Node {
        let log = self.dir.path().join(format!("{}-{}.log", self.name, self.first_port));
        let log_file = File::options().create(true).append(true).open(&log).expect("a log file");
        let mut command = self.command();
        surround(command.stdout(Stdio::null()).stderr(log_file));
        Node { spec: self.clone(), process: Process::spawn(&mut command), log }
    }

    /// Starts the node and waits until it serves.
    pub(crate) fn serve(&self) -> Node {
        self.serve_as(|_| ())
    }

    /// Starts the node like [`Self::start_as`], and waits until it serves.
    pub(crate) fn serve_as(&self, surround: impl FnOnce(&mut Command)) -> Node {
        let node = self.start_as(surround);
        node.wait_ready(PATIENCE);
        node
    }

    /// Runs the node with logging off and asserts that it exits by itself with `code`. Returns its one line
    /// of standard error.
    pub(crate) fn fails(&self, code: i32) -> String {
        let mut command = self.command();
        command.env("RUMOUR_LOG", "off");
        one_line(&finish(command, &self.args.join(" ")), code)
    }

    /// Runs the node until it exits by itself.
    pub(crate) fn run(&self) -> Output {
        finish(self.command(), &self.args.join(" "))
    }

    pub(crate) fn command(&self) -> Command {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        isolated(&self.binary, self.dir.path(), &args)
    }
}

/// A running node. It is killed on drop, and its log is printed if the test has failed.
pub(crate) struct Node {
    // The process must end before the spec's directory is removed.
    pub(crate) process: Process,
    pub(crate) spec: Spec,
    log: PathBuf,
}

impl Node {
    /// Returns the output of `rumour status --json`.
    pub(crate) fn try_status(&self) -> Result<Value, String> {
        self.ask("status")
    }

    /// Returns the same status from the admin port, without the cost of a process.
    pub(crate) fn fetch_status(&self) -> Result<Value, String> {
        match request(self.spec.admin(), "GET /api/v1/status", "Host: localhost")? {
            (200, status) => serde_json::from_str(&status).map_err(|error| error.to_string()),
            (code, why) => Err(format!("{code}: {why}")),
        }
    }

    /// Returns a `rumour` command that addresses this node's admin port.
    pub(crate) fn admin_command(&self, args: &[&str]) -> Command {
        let url = format!("http://{}", local(self.spec.admin()));
        isolated(&self.spec.binary, self.spec.dir.path(), &[args, &["--admin", &url]].concat())
    }

    /// Runs a command against this node's admin port.
    pub(crate) fn run(&self, args: &[&str]) -> Output {
        finish(self.admin_command(args), &args.join(" "))
    }

    /// Runs a command against this node's admin port and returns its JSON output.
    pub(crate) fn ask(&self, command: &str) -> Result<Value, String> {
        let output = self.run(&[command, "--json"]);
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())
    }

    #[track_caller]
    pub(crate) fn status(&self) -> Value {
        self.try_status().expect("the node answers")
    }

    /// Returns the members that the node lists, as `name state`, sorted by name.
    pub(crate) fn members(&self) -> Result<Vec<String>, String> {
        Ok(members_in(&self.try_status()?))
    }

    /// Returns the incarnation that this node lists for the member `name`.
    #[track_caller]
    pub(crate) fn incarnation_of(&self, name: &str) -> String {
        let status = self.status();
        let member = status["members"].as_array().and_then(|all| all.iter().find(|one| one["node"] == name));
        let incarnation = member.and_then(|member| member["incarnation"].as_str());
        incarnation.unwrap_or_else(|| panic!("{name} is not in {status}")).to_owned()
    }

    /// Returns the node's count of refusals for this reason.
    #[track_caller]
    pub(crate) fn refused(&self, reason: &str) -> u64 {
        let status = self.status();
        status["refused"][reason].as_u64().unwrap_or_else(|| panic!("no {reason} in {status}"))
    }

    /// Waits until the node lists exactly these members, as `name state`.
    #[track_caller]
    pub(crate) fn wait_members(&self, expected: &[&str], within: Duration) {
        self.wait_status(within, |status| members_in(status) == expected);
    }

    /// Waits until the node's status satisfies `holds`, and returns it. Polls are cheap, and the command confirms the
    /// last one.
    #[track_caller]
    pub(crate) fn wait_status(&self, within: Duration, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(&format!("the status of {}", self.spec.name), within, || {
            let check = |status: Value| if holds(&status) { Ok(status) } else { Err(status.to_string()) };
            check(self.fetch_status()?)?;
            check(self.try_status()?)
        })
    }

    /// Waits until the node serves.
    #[track_caller]
    pub(crate) fn wait_ready(&self, within: Duration) {
        self.wait_status(within, |status| status["state"] == "healthy");
    }

    /// Waits until a majority has admitted this incarnation as a member.
    #[track_caller]
    pub(crate) fn wait_member(&self, within: Duration) {
        self.wait_status(within, |status| status["configuration"]["is_member"] == true);
    }

    /// Waits until the node has counted at least `count` refusals for this reason.
    #[track_caller]
    pub(crate) fn wait_refused(&self, reason: &str, count: u64) {
        self.wait_status(PATIENCE, |status| status["refused"][reason].as_u64() >= Some(count));
    }

    #[track_caller]
    pub(crate) fn wait_log(&self, part: &str) {
        eventually(&format!("{} logs {part:?}", self.spec.name), || self.log().contains(part));
    }

    /// Returns the address of the Redis port.
    pub(crate) fn addr(&self) -> SocketAddr {
        local(self.spec.redis())
    }

    #[track_caller]
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.addr())
    }

    /// Sends one command on a new connection.
    #[track_caller]
    pub(crate) fn say(&self, words: &str) -> Reply {
        self.client().say(words)
    }

    /// Returns a client that has sent `setting`.
    #[track_caller]
    pub(crate) fn client_with(&self, setting: &str) -> Client {
        let mut client = self.client();
        assert_eq!(client.say(setting), Reply::ok());
        client
    }

    pub(crate) fn resident_kib(&self) -> u64 {
        resident_bytes(self.process.id()) / 1024
    }

    /// Returns the standard error output of all the node's incarnations.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Returns the end of the log, with a heading.
    pub(crate) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let shown = lines[lines.len().saturating_sub(30)..].join("\n");
        format!("--- the last lines of {}:\n{shown}", self.log.display())
    }

    /// Kills the process with SIGKILL and waits for it.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends a signal by name, such as `TERM`.
    pub(crate) fn signal(&self, name: &str) {
        send_signal(self.process.id(), name);
        if name == "CONT" {
            wait_resumed(self.addr());
        }
        if name == "STOP" {
            // Wait until all threads of the process have stopped.
            wait_for("it stands still", PATIENCE, || {
                let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.process.id()));
                let stat = stat.map_err(|error| error.to_string())?;
                let state = stat.rsplit(") ").next().and_then(|rest| rest.chars().next());
                if state == Some('T') { Ok(()) } else { Err(stat) }
            });
        }
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.process.0.try_wait().expect("it can be asked").is_none()
    }

    /// Waits until the process has exited.
    #[track_caller]
    pub(crate) fn wait_end(&mut self, within: Duration) -> ExitStatus {
        self.process.wait_end(within)
    }

    /// Sends SIGTERM, waits until the process has exited, and returns its exit code.
    #[track_caller]
    pub(crate) fn terminate(&mut self) -> Option<i32> {
        self.signal("TERM");
        self.wait_end(PATIENCE).code()
    }

    /// Sends `SHUTDOWN`, and asserts that the process exits with code 0.
    #[track_caller]
    pub(crate) fn shut_down(&mut self) {
        self.client().send(b"SHUTDOWN\r\n");
        assert_eq!(self.wait_end(PATIENCE).code(), Some(0));
    }

    /// Kills the process, starts the next incarnation and waits until it serves.
    pub(crate) fn restart(&mut self) {
        self.kill();
        *self = self.spec.serve();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
    }
}

/// Waits until a node has closed the connections that were opened before it noticed its pause.
pub(crate) fn wait_resumed(addr: SocketAddr) {
    // A node may also stop when it resumes.
    eventually("the node keeps new connections", || match Client::try_connect(addr) {
        Ok(mut client) => client.try_call(&["PING"]).is_ok(),
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionRefused,
    });
}

fn members_in(status: &Value) -> Vec<String> {
    let text = |member: &Value, what: &str| member[what].as_str().unwrap_or("?").to_owned();
    let members = status["members"].as_array().into_iter().flatten();
    members.map(|member| format!("{} {}", text(member, "node"), text(member, "state"))).collect()
}

/// Waits until each of the nodes lists exactly these members, as `name state`.
#[track_caller]
pub(crate) fn wait_all_list(nodes: &[Node], expected: &[&str]) {
    for node in nodes {
        node.wait_members(expected, PATIENCE);
    }
}

/// Starts a cluster of nodes named `a`, `b` and so on, with the first as the seed. Waits until all are
/// members and list each other as healthy.
pub(crate) fn cluster(dir: &TempDir, nodes: usize) -> Vec<Node> {
    cluster_with(dir, nodes, |spec| spec)
}

/// Starts a cluster like `cluster`, applying `settings` to each spec.
pub(crate) fn cluster_with(dir: &TempDir, nodes: usize, settings: impl Fn(Spec) -> Spec) -> Vec<Node> {
    let mut running: Vec<Node> = Vec::new();
    for name in &["a", "b", "c", "d", "e", "f"][..nodes] {
        let spec = settings(Spec::keyed(dir, name));
        let spec = match running.first() {
            Some(first) => spec.seed(first.spec.peer()),
            None => spec,
        };
        running.push(spec.start());
    }
    let healthy: Vec<String> = running.iter().map(|node| format!("{} healthy", node.spec.name)).collect();
    let healthy: Vec<&str> = healthy.iter().map(String::as_str).collect();
    for node in &running {
        node.wait_members(&healthy, PATIENCE);
        node.wait_member(PATIENCE);
    }
    running
}
