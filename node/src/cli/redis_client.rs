//! A blocking Redis client for one node, with as much of RESP2 as `import` and `bench` need.

use std::error::Error;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::client_tls::ClientCertificate;
use super::{Failure, text_file};

const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const GREETING_LIMIT: Duration = Duration::from_secs(10);
const SILENCE_LIMIT: Duration = Duration::from_secs(60);
/// So much is sent before replies are read, which are far fewer then than a node keeps for a client.
const WINDOW_BYTES: usize = 256 * 1024;
const REPLY_BYTES_LIMIT: u64 = 64 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// Its beginning, if it is long.
    Text(String),
    Number(i64),
    Nil,
    /// One without errors; other items do not matter.
    Array,
    /// As safe text.
    Error(String),
}

/// How to get in at a Redis port.
#[derive(Debug, clap::Args)]
pub(crate) struct RedisAccess {
    /// The user to be there [default: default]
    #[arg(long, env = "RUMOUR_REDIS_USER", value_name = "NAME", requires = "redis_password_file")]
    redis_user: Option<String>,
    /// File with the password that this port asks for
    #[arg(long, env = "RUMOUR_REDIS_PASSWORD_FILE", value_name = "FILE")]
    redis_password_file: Option<PathBuf>,
    /// Speak TLS, and trust these authorities (PEM)
    #[arg(long, env = "RUMOUR_REDIS_TRUST_FILE", value_name = "FILE")]
    redis_ca_file: Option<PathBuf>,
    #[command(flatten)]
    client: ClientCertificate,
}

/// The same with the files read.
#[derive(Default)]
pub(super) struct Login {
    /// The arguments of `AUTH`, if there is to be any.
    auth: Vec<String>,
    tls: Option<Arc<ClientConfig>>,
}

impl RedisAccess {
    pub(super) fn login(&self) -> Result<Login, Failure> {
        let password = self
            .redis_password_file
            .as_deref()
            .map(|path| text_file::read(path, "the Redis password"))
            .transpose()?;
        let auth =
            self.redis_user.clone().into_iter().chain(password.map(|text| text_file::word(&text).to_owned()));
        Ok(Login {
            auth: auth.collect(),
            tls: self.redis_ca_file.as_deref().map(|ca| self.client.config(ca)).transpose()?,
        })
    }
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    addr: String,
    /// The same one as in the stream, for its time limits.
    socket: TcpStream,
    stream: BufReader<Box<dyn Stream>>,
}

impl Connection {
    pub(super) fn open(addr: &str, login: &Login) -> Result<Self, Failure> {
        let (socket, clone) =
            connect(addr).and_then(|socket| Ok((socket.try_clone()?, socket))).map_err(|error| {
                Failure::failed(format!(
                    "no node answers at {addr}: {error}; give its Redis port with --redis"
                ))
            })?;
        let stream: Box<dyn Stream> = match &login.tls {
            None => Box::new(clone),
            Some(config) => {
                let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
                let name = ServerName::try_from(host.to_owned()).map_err(Failure::usage)?;
                Box::new(StreamOwned::new(
                    ClientConnection::new(Arc::clone(config), name).map_err(Failure::failed)?,
                    clone,
                ))
            }
        };
        let mut connection = Self { addr: addr.to_owned(), socket, stream: BufReader::new(stream) };
        if !login.auth.is_empty() {
            let words: Vec<&[u8]> = std::iter::once("AUTH")
                .chain(login.auth.iter().map(String::as_str))
                .map(str::as_bytes)
                .collect();
            if let Reply::Error(error) = connection.call(&words)? {
                return Err(connection.refusal(&error));
            }
        }
        Ok(connection)
    }

    /// The same to a node of rumour, which may take its time from then on.
    pub(super) fn to_node(addr: &str, login: &Login) -> Result<Self, Failure> {
        let mut connection = Self::open(addr, login)?;
        // The default port is also that of the server which the file is from, whose keys would be set back.
        if connection.info("server", "rumour_version")?.is_none() {
            return Err(Failure::failed(format!(
                "the server at {addr} is no rumour node; give the Redis port of one with --redis"
            )));
        }
        connection.socket.set_read_timeout(Some(SILENCE_LIMIT)).map_err(Failure::failed)?;
        Ok(connection)
    }

    pub(super) fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        let sent = self.stream.get_mut().write_all(&encode(words));
        sent.and_then(|()| read_reply(&mut self.stream)).map_err(|error| self.lost(&error))
    }

    /// Sends requests, many at a time, and passes each reply on with the tag of its request.
    pub(super) fn pipeline<T>(
        &mut self,
        requests: impl Iterator<Item = (T, Vec<u8>)>,
        mut answered: impl FnMut(T, Reply),
    ) -> Result<(), Failure> {
        let mut requests = requests.peekable();
        while requests.peek().is_some() {
            let (mut tags, mut window) = (Vec::new(), Vec::new());
            while let Some((tag, request)) = requests.next_if(|_| window.len() < WINDOW_BYTES) {
                tags.push(tag);
                window.extend_from_slice(&request);
            }
            self.stream.get_mut().write_all(&window).map_err(|error| self.lost(&error))?;
            for tag in tags {
                answered(tag, read_reply(&mut self.stream).map_err(|error| self.lost(&error))?);
            }
        }
        Ok(())
    }

    /// How many keys the node has evicted so far.
    pub(super) fn evicted_keys(&mut self) -> Result<u64, Failure> {
        Ok(self.info("stats", "evicted_keys")?.and_then(|count| count.parse().ok()).unwrap_or(0))
    }

    /// What an error of the node means to the user.
    pub(super) fn refusal(&self, error: &str) -> Failure {
        let what = match code(error) {
            "NOAUTH" => "asks for a password; give it with --redis-password-file",
            "WRONGPASS" => "has another password than that in --redis-password-file",
            "MOVED" => "is a part of a Redis Cluster, whose redirections are not followed",
            "OOM" => "is out of memory; raise its --max-memory, or add nodes",
            _ if error.starts_with("ERR AUTH") => "has no password; leave --redis-password-file out",
            _ => &format!("answers: {error}"),
        };
        Failure::failed(format!("the node at {} {what}", self.addr))
    }

    fn info(&mut self, section: &str, name: &str) -> Result<Option<String>, Failure> {
        let value = |line: &str| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned());
        match self.call(&[b"INFO", section.as_bytes()])? {
            Reply::Text(text) => Ok(text.lines().find_map(value)),
            Reply::Error(error) => Err(self.refusal(&error)),
            _ => Ok(None),
        }
    }

    fn lost(&self, error: &io::Error) -> Failure {
        let addr = &self.addr;
        Failure::failed(match error.kind() {
            _ if error.get_ref().is_some_and(<dyn Error + Send + Sync>::is::<rustls::Error>) => {
                format!("TLS with {addr} failed: {error}")
            }
            ErrorKind::InvalidData => format!(
                "{addr} is no Redis port; give that of a node with --redis, and --redis-ca-file for TLS"
            ),
            ErrorKind::WouldBlock | ErrorKind::TimedOut => format!("the node at {addr} does not answer"),
            _ => format!("the node at {addr} went away ({error}); its log may say why"),
        })
    }
}

/// The first word of an error.
pub(super) fn code(error: &str) -> &str {
    error.split_once(' ').map_or(error, |(code, _)| code)
}

pub(super) fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut request = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum());
    // A vector takes all that is written to it.
    let _ = write!(request, "*{}\r\n", words.len());
    for word in words {
        let _ = write!(request, "${}\r\n", word.len());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    request
}

pub(super) fn host_and_port(text: &str) -> Result<String, &'static str> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok() => {
            Ok(text.to_owned())
        }
        _ => Err("give a host and a port, such as 127.0.0.1:6379"),
    }
}

fn connect(addr: &str) -> io::Result<TcpStream> {
    let mut stream = Err(io::Error::other("the name has no address"));
    for addr in addr.to_socket_addrs()? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&addr, CONNECT_LIMIT));
    }
    let stream = stream?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(GREETING_LIMIT))?;
    stream.set_write_timeout(Some(SILENCE_LIMIT))?;
    Ok(stream)
}

/// An array counts as the first error in it, if it has any.
fn read_reply(stream: &mut impl BufRead) -> io::Result<Reply> {
    let mut items_left = 0;
    let mut reply = read_item(stream, &mut items_left)?;
    while items_left > 0 {
        items_left -= 1;
        if let (Reply::Array, error @ Reply::Error(_)) = (&reply, read_item(stream, &mut items_left)?) {
            reply = error;
        }
    }
    Ok(reply)
}

fn read_item(stream: &mut impl BufRead, items_left: &mut i64) -> io::Result<Reply> {
    let line = read_line(stream)?;
    let (kind, text) = line.trim_end().split_at_checked(1).ok_or(ErrorKind::InvalidData)?;
    Ok(match (kind, text.parse::<i64>()) {
        ("+", _) => Reply::Text(text.to_owned()),
        ("-", _) => Reply::Error(text.replace(char::is_control, " ")),
        (":", Ok(number)) => Reply::Number(number),
        ("$" | "*", Ok(-1)) => Reply::Nil,
        ("$", Ok(bytes @ 0..)) => {
            let mut text = vec![0; REPLY_BYTES_LIMIT.min(bytes.unsigned_abs()) as usize];
            stream.read_exact(&mut text)?;
            io::copy(&mut stream.take(bytes.unsigned_abs() - text.len() as u64), &mut io::sink())?;
            read_line(stream)?;
            Reply::Text(String::from_utf8_lossy(&text).into_owned())
        }
        ("*", Ok(count @ 0..)) => {
            *items_left = items_left.saturating_add(count);
            Reply::Array
        }
        _ => return Err(ErrorKind::InvalidData.into()),
    })
}

fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    stream.take(REPLY_BYTES_LIMIT).read_line(&mut line)?;
    match line.as_bytes() {
        [.., b'\n'] => Ok(line),
        // An alert of TLS.
        [21, ..] => Err(ErrorKind::InvalidData.into()),
        _ => Err(io::Error::other("it closed the connection")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_within_a_transaction_is_noticed() {
        let mut replies = &b"*3\r\n*1\r\n:1\r\n-OOM\r\n-ERR\r\n*1\r\n*1\r\n:1\r\nHTTP/1.1 400\r\n"[..];
        assert_eq!(read_reply(&mut replies).unwrap(), Reply::Error("OOM".to_owned()));
        assert_eq!(read_reply(&mut replies).unwrap(), Reply::Array);
        assert_eq!(read_reply(&mut replies).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
