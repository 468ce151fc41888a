//! A blocking Redis client for one node, with as much of RESP2 as an import needs.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::cli::Failure;

const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const GREETING_LIMIT: Duration = Duration::from_secs(10);
const SILENCE_LIMIT: Duration = Duration::from_secs(60);
/// So much is sent before replies are read, which are far fewer then than a node keeps for a client.
const WINDOW_BYTES: usize = 256 * 1024;
const REPLY_BYTES_LIMIT: u64 = 64 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Text(String),
    Number(i64),
    Nil,
    /// One without errors; other items do not matter.
    Array,
    /// As safe text.
    Error(String),
}

pub(super) struct Connection {
    addr: String,
    stream: BufReader<TcpStream>,
}

impl Connection {
    pub(super) fn open(addr: &str, password: Option<&str>) -> Result<Self, Failure> {
        let stream = connect(addr).map_err(|error| {
            Failure::failed(format!("no node answers at {addr}: {error}; give its Redis port with --redis"))
        })?;
        let mut connection = Self { addr: addr.to_owned(), stream: BufReader::new(stream) };
        if let Some(password) = password
            && let Reply::Error(error) = connection.call(&[b"AUTH", password.as_bytes()])?
        {
            return Err(connection.refusal(&error));
        }
        // The default port is also that of the server which the file is from, whose keys would be set back.
        if connection.info("server", "rumour_version")?.is_none() {
            return Err(Failure::failed(format!(
                "the server at {addr} is no rumour node; give the Redis port of one with --redis"
            )));
        }
        connection.stream.get_ref().set_read_timeout(Some(SILENCE_LIMIT)).map_err(Failure::failed)?;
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

    /// What an error of the node means to who imports.
    pub(super) fn refusal(&self, error: &str) -> Failure {
        let what = match code(error) {
            "NOAUTH" => "asks for a password; give it with --redis-password-file",
            "WRONGPASS" => "has another password than that in --redis-password-file",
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
            ErrorKind::InvalidData => format!("{addr} is no Redis port; give that of a node with --redis"),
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
        ("$", Ok(bytes @ 0..)) if bytes as u64 <= REPLY_BYTES_LIMIT => {
            let mut text = vec![0; bytes as usize];
            stream.read_exact(&mut text)?;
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
    if line.ends_with('\n') { Ok(line) } else { Err(io::Error::other("it closed the connection")) }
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
