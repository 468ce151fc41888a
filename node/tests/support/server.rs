//! A server process that is not part of a cluster, such as `redis-server`.

use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::Instant;

use super::eventually;
use super::process::{Process, TempDir, free_ports, local};
use super::resp::RawClient;

/// A server on loopback. It is killed on drop.
pub(crate) struct Server {
    pub(crate) name: &'static str,
    pub(crate) addr: SocketAddr,
    pub(crate) process: Process,
    /// The working directory.
    pub(crate) dir: TempDir,
    command: Command,
}

impl Server {
    /// Starts `command` in `dir`, and waits until it accepts connections on `port`.
    pub(crate) fn start(name: &'static str, mut command: Command, dir: TempDir, port: u16) -> Self {
        let process = Process::spawn(command.current_dir(dir.path()).stdout(Stdio::null()));
        eventually(&format!("{name} opens port {port}"), || TcpStream::connect(local(port)).is_ok());
        Self { name, addr: local(port), process, dir, command }
    }

    /// Starts `redis-server`. Panics if it is not installed, so that a comparison is never skipped silently.
    pub(crate) fn redis(options: &[&str]) -> Self {
        Self::like_redis("redis-server", options)
    }

    /// Starts a server that accepts the options of `redis-server`, without persistence.
    pub(crate) fn like_redis(program: &'static str, options: &[&str]) -> Self {
        let (mut command, port) = (Command::new(program), free_ports(1));
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1"]);
        command.args(["--save", "", "--appendonly", "no"]).args(options);
        Self::start(program, command, TempDir::new(), port)
    }

    #[track_caller]
    pub(crate) fn client(&self) -> RawClient {
        RawClient::connect(self.addr)
    }

    /// Kills the server and restarts it, without waiting until it is ready. Returns the time at which the old
    /// process exited.
    pub(crate) fn restart(&mut self) -> Instant {
        self.process.kill();
        let ended = Instant::now();
        self.process = Process::spawn(&mut self.command);
        ended
    }
}
