//! A blocking connection to a Redis port, for `cli`, `import`, `export` and `bench`.
//!
//! The `redis` crate encodes commands and parses replies. This module manages the socket itself, because the
//! crate's connections cannot use the TLS configuration that all commands share.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use redis_rs::{Cmd, Parser, ServerError, Value};
use rumour::settings::variables;
use rumour_transport::certificates::explain;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig, ClientConnection, StreamOwned};

use super::admin_client::address::Address;
use super::args::RunArgs;
use super::client_tls::ClientCertificate;
use super::{Failure, local_node, text_file};

const DEFAULT_PORT: u16 = 6379;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const SILENCE_LIMIT: Duration = Duration::from_secs(60);
/// The number of request bytes sent before replies are read. The replies then stay far below a node's output
/// buffer limit per client.
const WINDOW_BYTES: usize = 256 * 1024;

/// The flags that select a node and log in to it.
#[derive(Debug, clap::Args)]
pub(crate) struct RedisNode {
    /// The Redis port of any node [default: that of the node in this folder if it is on loopback, or 127.0.0.1:6379]
    #[arg(long, env = "RUMOUR_REDIS", value_name = "ADDR", value_parser = host_and_port)]
    redis: Option<String>,
    #[command(flatten)]
    pub(super) access: RedisAccess,
}

/// The flags for authentication and TLS at a Redis port.
#[derive(Debug, clap::Args)]
pub(crate) struct RedisAccess {
    /// The user to log in as [default: default]
    #[arg(long, env = "RUMOUR_REDIS_USER", value_name = "NAME")]
    redis_user: Option<String>,
    /// File with the password for the Redis port [default: `RUMOUR_REDIS_PASSWORD`, or the file of the node in this folder]
    #[arg(long, env = "RUMOUR_REDIS_PASSWORD_FILE", value_name = "FILE")]
    redis_password_file: Option<PathBuf>,
    /// Use TLS, and trust these CA certificates (PEM)
    #[arg(long, env = "RUMOUR_REDIS_TRUST_FILE", value_name = "FILE")]
    redis_ca_file: Option<PathBuf>,
    #[command(flatten)]
    client: ClientCertificate,
}

/// The contents of the files that [`RedisAccess`] names.
#[derive(Default)]
pub(super) struct Login {
    /// The `AUTH` command. Empty if there is no password.
    auth: Vec<Vec<u8>>,
    tls: Option<Arc<ClientConfig>>,
}

impl RedisNode {
    pub(super) fn addr(&self) -> String {
        // A configuration file in the working folder must not be able to send data or a secret to another machine.
        let local = || own_address(&local_node::settings(true)).filter(Address::is_on_loopback)?.socket();
        self.redis.clone().or_else(local).unwrap_or_else(|| format!("127.0.0.1:{DEFAULT_PORT}"))
    }

    pub(super) fn connect(&self) -> Result<Connection, Failure> {
        let addr = self.addr();
        Connection::to_node(&addr, &self.access.login(&addr)?)
    }
}

fn own_address(node: &RunArgs) -> Option<Address> {
    Address::parse(node.redis.as_deref().unwrap_or("127.0.0.1"), DEFAULT_PORT)
}

impl RedisAccess {
    fn password(&self, addr: &str) -> Result<Option<String>, Failure> {
        let read = |path: &Path| text_file::read(path, "the Redis password");
        if let Some(path) = &self.redis_password_file {
            return Ok(Some(read(path)?));
        }
        let of_local_node = || {
            let node = local_node::settings(false);
            let is_local = Address::parse(addr, DEFAULT_PORT)?.is_same_socket(&own_address(&node)?);
            // The file may be readable only by the node's user. Other users must pass the flag.
            read(&node.redis_password_file.filter(|_| is_local)?).ok()
        };
        Ok(variables::redis_password()?.or_else(of_local_node))
    }

    /// Returns the login for the server at `addr`.
    pub(super) fn login(&self, addr: &str) -> Result<Login, Failure> {
        let password = self.password(addr)?;
        if self.redis_user.is_some() && password.is_none() {
            return Err(Failure::usage("--redis-user needs a password: give --redis-password-file"));
        }
        let auth = password.map(|text| {
            let words =
                ["AUTH"].into_iter().chain(self.redis_user.as_deref()).chain([text_file::word(&text)]);
            words.map(Vec::from).collect()
        });
        Ok(Login {
            auth: auth.unwrap_or_default(),
            tls: self.redis_ca_file.as_deref().map(|ca| self.client.config(ca)).transpose()?,
        })
    }
}

impl Login {
    pub(super) fn auth(&self) -> &[Vec<u8>] {
        &self.auth
    }
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    addr: String,
    /// The socket underlying `stream`, kept for setting socket options.
    socket: TcpStream,
    stream: BufReader<Box<dyn Stream>>,
    parser: Parser,
}

/// The parser's input. It saves the original I/O error, which the parser would obscure by wrapping it.
struct ParserInput<'a> {
    stream: &'a mut dyn Read,
    error: Option<io::Error>,
}

impl Read for ParserInput<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let error = loop {
            match self.stream.read(buffer) {
                Ok(0) => break ErrorKind::UnexpectedEof.into(),
                Ok(bytes) => return Ok(bytes),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => break error,
            }
        };
        Err(self.error.insert(error).kind().into())
    }
}

impl Connection {
    pub(super) fn open(addr: &str, login: &Login) -> Result<Self, Failure> {
        let mut connection = Self::without_auth(addr, login)?;
        if !login.auth.is_empty() {
            connection.require(&login.auth)?;
        }
        Ok(connection)
    }

    pub(super) fn without_auth(addr: &str, login: &Login) -> Result<Self, Failure> {
        let (socket, mut clone) =
            connect(addr).and_then(|socket| Ok((socket.try_clone()?, socket))).map_err(|error| {
                Failure::failed(format!(
                    "no node answers at {addr}: {error}; check that it runs, and that --redis names its Redis port"
                ))
            })?;
        let stream: Box<dyn Stream> = match &login.tls {
            None => Box::new(clone),
            Some(config) => {
                let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
                let name = ServerName::try_from(host.to_owned()).map_err(Failure::usage)?;
                let mut tls = ClientConnection::new(Arc::clone(config), name).map_err(Failure::failed)?;
                // Complete the handshake now, while the socket still has a timeout.
                tls.complete_io(&mut clone).map_err(|error| lost(addr, &error))?;
                Box::new(StreamOwned::new(tls, clone))
            }
        };
        Ok(Self { addr: addr.to_owned(), socket, stream: BufReader::new(stream), parser: Parser::new() })
    }

    /// Connects to a rumour node, and refuses any other server.
    pub(super) fn to_node(addr: &str, login: &Login) -> Result<Self, Failure> {
        let mut connection = Self::open(addr, login)?;
        // The Redis server that wrote the RDB file may be listening on the same default port. Importing into
        // it would revert its keys.
        if connection.info("server", "rumour_version")?.map_err(|error| connection.refusal(&error))?.is_none()
        {
            return Err(Failure::failed(format!(
                "the server at {addr} is not a rumour node; give a node's Redis port with --redis"
            )));
        }
        connection.set_timeout(Some(SILENCE_LIMIT))?;
        Ok(connection)
    }

    /// Sets the read timeout for replies.
    pub(super) fn set_timeout(&self, limit: Option<Duration>) -> Result<(), Failure> {
        self.socket.set_read_timeout(limit).map_err(Failure::failed)
    }

    pub(super) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Returns whether the server has closed this idle connection, without blocking.
    pub(super) fn is_closed(&mut self) -> bool {
        let ended = self.socket.set_nonblocking(true).and_then(|()| Ok(self.stream.fill_buf()?.is_empty()));
        self.socket.set_nonblocking(false).is_err()
            || ended.unwrap_or_else(|error| error.kind() != ErrorKind::WouldBlock)
    }

    pub(super) fn send(&mut self, words: &[impl AsRef<[u8]>]) -> Result<(), Failure> {
        self.write(&encode(&words.iter().map(AsRef::as_ref).collect::<Vec<_>>()))
    }

    /// Reads the next reply or push message. Pass an error to [`lost`](Self::lost) for a user-facing message.
    pub(super) fn receive(&mut self) -> io::Result<Value> {
        let mut input = ParserInput { stream: &mut self.stream, error: None };
        let reply = self.parser.parse_value(&mut input);
        reply.map_err(|_| input.error.unwrap_or_else(|| ErrorKind::InvalidData.into()))
    }

    pub(super) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, Failure> {
        self.send(words)?;
        self.reply()
    }

    /// Calls a command, and treats an error reply as a failure.
    pub(super) fn require(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, Failure> {
        let reply = self.call(words)?;
        first_error(&reply).map_or(Ok(reply), |error| Err(self.refusal(&error)))
    }

    /// Sends requests in pipelined batches, and calls `answered` with each reply and the tag of its request.
    pub(super) fn pipeline<T>(
        &mut self,
        requests: impl Iterator<Item = (T, Vec<u8>)>,
        mut answered: impl FnMut(T, Value),
    ) -> Result<(), Failure> {
        let mut requests = requests.peekable();
        while requests.peek().is_some() {
            let mut tags = Vec::new();
            let mut window = Vec::new();
            while let Some((tag, request)) = requests.next_if(|_| window.len() < WINDOW_BYTES) {
                tags.push(tag);
                window.extend_from_slice(&request);
            }
            self.write(&window)?;
            for tag in tags {
                answered(tag, self.reply()?);
            }
        }
        Ok(())
    }

    /// Returns the number of keys that the node has evicted so far.
    pub(super) fn evicted_keys(&mut self) -> Result<u64, Failure> {
        let count = self.info("stats", "evicted_keys")?.map_err(|error| self.refusal(&error))?;
        Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
    }

    /// Converts an error reply into a failure with advice for the user.
    pub(super) fn refusal(&self, error: &str) -> Failure {
        let what = match code(error) {
            "NOAUTH" => "asks for a password; give it with --redis-password-file",
            "WRONGPASS" => "rejected the password in --redis-password-file",
            "MOVED" => "is part of a Redis Cluster, whose redirections are not followed",
            "OOM" => "is out of memory; raise its --max-memory, or add nodes",
            _ if error.starts_with("ERR AUTH") => "has no password; omit --redis-password-file",
            _ => &format!("answers: {error}"),
        };
        Failure::failed(format!("the node at {} {what}", self.addr))
    }

    /// Returns a field of `INFO`, or the server's error reply.
    pub(super) fn info(
        &mut self,
        section: &str,
        name: &str,
    ) -> Result<Result<Option<String>, String>, Failure> {
        let reply = self.call(&["INFO", section])?;
        let value = |line: &str| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned());
        Ok(first_error(&reply)
            .map_or_else(|| Ok(text(&reply).and_then(|text| text.lines().find_map(value))), Err))
    }

    pub(super) fn lost(&self, error: &io::Error) -> Failure {
        lost(&self.addr, error)
    }

    fn write(&mut self, requests: &[u8]) -> Result<(), Failure> {
        let stream = self.stream.get_mut();
        stream.write_all(requests).and_then(|()| stream.flush()).map_err(|error| self.lost(&error))
    }

    fn reply(&mut self) -> Result<Value, Failure> {
        loop {
            match self.receive().map_err(|error| self.lost(&error))? {
                Value::Push { .. } => {}
                reply => return Ok(reply),
            }
        }
    }
}

fn lost(addr: &str, error: &io::Error) -> Failure {
    if let Some(error) = error.get_ref().and_then(|cause| cause.downcast_ref()) {
        return Failure::failed(format!("TLS with {addr} failed: {}", tls_problem(error)));
    }
    Failure::failed(match error.kind() {
        ErrorKind::InvalidData => {
            format!(
                "{addr} is not a Redis port; give a node's Redis port with --redis, and --redis-ca-file for \
                 TLS"
            )
        }
        ErrorKind::WouldBlock | ErrorKind::TimedOut => format!("the node at {addr} does not answer"),
        ErrorKind::UnexpectedEof => {
            format!("lost the connection to the node at {addr} (closed by the node); its log may say why")
        }
        _ => format!("lost the connection to the node at {addr} ({error}); its log may say why"),
    })
}

fn tls_problem(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(_) => format!("its certificate {}", explain(error)),
        rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "it asks for a client certificate; give one with --client-cert-file and --client-key-file"
                .to_owned()
        }
        rustls::Error::AlertReceived(_) => format!("{error}; the node's log may say why"),
        rustls::Error::InvalidMessage(_) => "the port does not use TLS; omit --redis-ca-file".to_owned(),
        _ => error.to_string(),
    }
}

/// Returns the reply if it is an error, or else the first error among its items, as text that is safe to
/// print.
pub(super) fn first_error(reply: &Value) -> Option<String> {
    match reply {
        Value::ServerError(error) => Some(error_text(error).replace(char::is_control, " ")),
        Value::Array(items) => items.iter().find_map(first_error),
        _ => None,
    }
}

/// The error as the server sent it.
pub(super) fn error_text(error: &ServerError) -> String {
    error.details().map_or_else(|| error.code().to_owned(), |details| format!("{} {details}", error.code()))
}

/// The reply as text, if it is a string in UTF-8.
pub(super) fn text(reply: &Value) -> Option<&str> {
    match reply {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => Some(text),
        _ => None,
    }
}

/// The keys and values of a map, which RESP2 sends as an array.
pub(super) fn pairs(reply: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    reply.as_map_iter().into_iter().flatten()
}

pub(super) fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    pairs(map).find_map(|(key, value)| (text(key) == Some(name)).then_some(value))
}

/// The first word of an error.
pub(super) fn code(error: &str) -> &str {
    error.split_once(' ').map_or(error, |(code, _)| code)
}

pub(super) fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut command = Cmd::with_capacity(words.len(), words.iter().map(|word| word.len()).sum());
    for word in words {
        command.arg(*word);
    }
    command.get_packed_command()
}

/// Accepts the same forms as `--admin`, with `redis://` as the scheme.
pub(super) fn host_and_port(text: &str) -> Result<String, &'static str> {
    let address =
        Address::parse(text.strip_prefix("redis://").unwrap_or(text), DEFAULT_PORT).filter(|_| text != "off");
    address.and_then(|address| address.socket()).ok_or(
        "--redis or RUMOUR_REDIS takes a host, a port or both, such as 127.0.0.1:6379; users, passwords and TLS have their own flags",
    )
}

fn connect(addr: &str) -> io::Result<TcpStream> {
    let mut stream = Err(io::Error::other("the host name does not resolve to an address"));
    for addr in addr.to_socket_addrs()? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT));
    }
    let stream = stream?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.set_write_timeout(Some(SILENCE_LIMIT))?;
    Ok(stream)
}
