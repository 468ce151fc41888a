//! Server processes and a pipelining client for benchmarks.

#![allow(dead_code, reason = "every bench uses a part")]
#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

pub(crate) mod cluster;
pub(crate) mod interrupt;
pub(crate) mod load;
pub(crate) mod peers;
pub(crate) mod process;
pub(crate) mod protocol;
pub(crate) mod replicas;
pub(crate) mod report;
pub(crate) mod table;

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

/// How long a server may take to start.
const START_LIMIT: Duration = Duration::from_secs(20);
/// Number of requests in flight while a server is filled.
const PIPELINE: usize = 1_000;
/// How long [`Client::exchange`] waits for the replies to one pipeline.
const REPLY_LIMIT: Duration = Duration::from_secs(60);

/// A server that is killed when dropped.
pub(crate) struct Server {
    pub(crate) name: &'static str,
    pub(crate) addr: SocketAddr,
    command: Command,
    process: Child,
    dir: Option<PathBuf>,
}

impl Server {
    /// Starts a single `rumour run` node from the binary built with this benchmark.
    pub(crate) fn rumour(args: &[&str]) -> Result<Self> {
        let binary = env!("CARGO_BIN_EXE_rumour");
        let dir = std::env::temp_dir().join(format!("rumour-bench-{}", std::process::id()));
        std::fs::create_dir_all(&dir)?;
        let key = dir.join("cluster.key");
        let made = Command::new(binary).args(["keygen", "--out"]).arg(&key).output()?;
        ensure!(made.status.success(), "keygen: {}", String::from_utf8_lossy(&made.stderr));
        let [addr] = free_tcp()?;
        let peers = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut command = Command::new(binary);
        command.args(["run", "--name", "bench", "--admin", "off", "--key-file"]).arg(&key);
        command.args(["--listen", &peers.to_string(), "--redis", &addr.to_string()]).args(args);
        command.env("RUMOUR_LOG", "warn").current_dir(&dir);
        Self::start("rumour", addr, command, Some(dir))
    }

    /// Starts `redis-server` without persistence.
    pub(crate) fn redis() -> Result<Self> {
        Self::like_redis("redis-server", &[])
    }

    /// Starts a server that accepts the options of `redis-server`, without persistence.
    pub(crate) fn like_redis(program: &'static str, args: &[&str]) -> Result<Self> {
        let [addr] = free_tcp()?;
        let mut command = Command::new(program);
        command.args(["--port", &addr.port().to_string(), "--bind", "127.0.0.1", "--databases", "1"]);
        command.args(["--save", "", "--appendonly", "no"]).args(args);
        // Replicas write the dump of their initial sync to the working directory.
        let dir = std::env::temp_dir().join(format!("{program}-{}", addr.port()));
        std::fs::create_dir_all(&dir)?;
        command.current_dir(&dir);
        Self::start(program, addr, command, Some(dir))
    }

    /// Starts `memcached` with a memory limit of `bytes`.
    pub(crate) fn memcached(bytes: u64) -> Result<Self> {
        let [addr] = free_tcp()?;
        let mut command = Command::new("memcached");
        command.args(["-l", "127.0.0.1", "-U", "0", "-p", &addr.port().to_string()]);
        // memcached refuses to run as root without `-u`, and ignores the option for other users.
        command.args(["-u", "nobody", "-m", &(bytes >> 20).to_string()]);
        Self::start("memcached", addr, command, None)
    }

    fn start(
        name: &'static str,
        addr: SocketAddr,
        mut command: Command,
        dir: Option<PathBuf>,
    ) -> Result<Self> {
        let process =
            command.stdout(Stdio::null()).spawn().with_context(|| format!("{name} does not start"))?;
        let server = Self { name, addr, command, process, dir };
        let started = Instant::now();
        // memcached has no PING command and replies with ERROR.
        let serves = |reply: &str| ["+PONG", "ERROR"].contains(&reply);
        while !server
            .client()
            .and_then(|mut client| client.call(&[b"PING"]))
            .is_ok_and(|reply| serves(&reply))
        {
            ensure!(started.elapsed() < START_LIMIT, "{name} does not serve");
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(server)
    }

    /// Kills the server and restarts it, without waiting until it is ready. Returns the time at which the old
    /// process exited.
    pub(crate) fn restart(&mut self) -> Result<Instant> {
        self.process.kill()?;
        self.process.wait()?;
        let ended = Instant::now();
        self.process = self.command.spawn()?;
        Ok(ended)
    }

    /// Returns the server's working directory.
    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    pub(crate) fn client(&self) -> Result<Client> {
        Client::connect(self.addr)
    }

    /// Returns the process ID.
    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Returns the resident memory of the process in bytes.
    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        process::resident_bytes(self.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if let Some(dir) = &self.dir {
            let _ = std::fs::remove_dir_all(dir);
        }
    }
}

/// Returns currently free ports. No port is returned twice, because a server that was just started may not
/// have bound its ports yet.
pub(crate) fn free_tcp<const PORTS: usize>() -> Result<[SocketAddr; PORTS]> {
    static RETURNED: std::sync::Mutex<Vec<SocketAddr>> = std::sync::Mutex::new(Vec::new());
    let mut returned = RETURNED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let mut addrs = [SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); PORTS];
    for addr in &mut addrs {
        while addr.port() == 0 || returned.contains(addr) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
            *addr = listener.map_err(|error| anyhow::anyhow!("no port is free: {error}"))?.local_addr()?;
        }
        returned.push(*addr);
    }
    Ok(addrs)
}

/// A reply. The elements of an array are dropped.
pub(crate) struct Reply {
    /// The first line, such as `+OK`, `:1` or `*22`.
    pub(crate) line: String,
    /// The content of a bulk string.
    pub(crate) text: Option<Vec<u8>>,
}

impl Reply {
    pub(crate) fn is_error(&self) -> bool {
        self.line.starts_with('-')
    }

    /// The value of an integer, or the length of an array.
    pub(crate) fn number(&self) -> Option<u64> {
        self.line.strip_prefix([':', '*'])?.parse().ok()
    }
}

/// A blocking connection to a Redis port.
pub(crate) struct Client {
    input: BufReader<TcpStream>,
    output: BufWriter<TcpStream>,
}

impl Client {
    pub(crate) fn connect(addr: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        Ok(Self { output: BufWriter::new(stream.try_clone()?), input: BufReader::new(stream) })
    }

    /// Connects with a timeout, for servers that may stop answering.
    pub(crate) fn with_timeout(addr: SocketAddr) -> Result<Self> {
        let client = Self::connect(addr)?;
        client.input.get_ref().set_read_timeout(Some(REPLY_LIMIT))?;
        client.output.get_ref().set_write_timeout(Some(REPLY_LIMIT))?;
        Ok(client)
    }

    /// Pipelines commands whose arguments are separated by spaces, and returns all replies, including errors.
    pub(crate) fn exchange(&mut self, commands: impl IntoIterator<Item = String>) -> Result<Vec<Reply>> {
        let (mut commands, mut replies) = (commands.into_iter().peekable(), Vec::new());
        while commands.peek().is_some() {
            let (mut sent, started) = (0, Instant::now());
            for command in commands.by_ref().take(PIPELINE) {
                self.send(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>())?;
                sent += 1;
            }
            self.output.flush()?;
            for _ in 0..sent {
                interrupt::check()?;
                ensure!(started.elapsed() < REPLY_LIMIT, "{sent} commands took over {REPLY_LIMIT:?}");
                replies.push(self.read()?);
            }
        }
        Ok(replies)
    }

    /// Sends a request and returns the first line of its reply. The content of a bulk string is discarded.
    pub(crate) fn call(&mut self, args: &[&[u8]]) -> Result<String> {
        self.send(args)?;
        self.output.flush()?;
        self.reply()
    }

    /// Sends a request and returns its bulk string reply, or `None` if the reply is not a string.
    pub(crate) fn text(&mut self, args: &[&[u8]]) -> Result<Option<Vec<u8>>> {
        self.send(args)?;
        self.output.flush()?;
        let Reply { line, text } = self.read()?;
        ensure!(!line.starts_with('-'), "{line}");
        Ok(text)
    }

    /// Sends the requests in pipelines. Fails on the first error reply.
    pub(crate) fn pipeline<const ARGS: usize>(
        &mut self,
        requests: impl IntoIterator<Item = [Vec<u8>; ARGS]>,
    ) -> Result<()> {
        let mut requests = requests.into_iter().peekable();
        while requests.peek().is_some() {
            let mut sent = 0;
            for request in requests.by_ref().take(PIPELINE) {
                self.send(&request.each_ref().map(Vec::as_slice))?;
                sent += 1;
            }
            self.output.flush()?;
            for _ in 0..sent {
                let reply = self.reply()?;
                ensure!(!reply.starts_with('-'), "{reply}");
            }
        }
        Ok(())
    }

    fn send(&mut self, args: &[&[u8]]) -> Result<()> {
        write!(self.output, "*{}\r\n", args.len())?;
        for arg in args {
            write!(self.output, "${}\r\n", arg.len())?;
            self.output.write_all(arg)?;
            self.output.write_all(b"\r\n")?;
        }
        Ok(())
    }

    fn reply(&mut self) -> Result<String> {
        self.read().map(|reply| reply.line)
    }

    fn read(&mut self) -> Result<Reply> {
        let mut line = String::new();
        if self.input.read_line(&mut line)? == 0 {
            bail!("the server has closed the connection");
        }
        let line = line.trim_end().to_owned();
        if let Some(length) = line.strip_prefix('$').and_then(|length| length.parse::<usize>().ok()) {
            let mut text = vec![0; length + 2];
            self.input.read_exact(&mut text)?;
            text.truncate(length);
            return Ok(Reply { line, text: Some(text) });
        }
        for _ in 0..line.strip_prefix('*').and_then(|length| length.parse::<usize>().ok()).unwrap_or(0) {
            self.read()?;
        }
        Ok(Reply { line, text: None })
    }
}

/// Returns the version that `program --version` prints, or `None` if the program is not installed.
pub(crate) fn version(program: impl AsRef<OsStr>) -> Option<String> {
    let output = Command::new(program).arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut words = text.split_whitespace().map(|word| word.trim_start_matches("v="));
    Some(words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()))?.to_owned())
}

/// Returns the number of available cores.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
