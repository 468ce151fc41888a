//! A blocking Redis client. The methods that begin with `try_` return errors, and the others panic.

use std::fmt::Debug;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::marker::PhantomData;
use std::net::{SocketAddr, TcpStream};

use super::reply::{FromResp, RawReply, Reply};
use super::{PATIENCE, wait_for};

pub(crate) type Client = Connection<Reply>;
pub(crate) type RawClient = Connection<RawReply>;

/// A connection that returns its replies in the form `R`.
pub(crate) struct Connection<R> {
    pub(crate) stream: BufReader<TcpStream>,
    form: PhantomData<R>,
}

impl<R: FromResp + PartialEq + Debug> Connection<R> {
    pub(crate) fn try_connect(addr: SocketAddr) -> io::Result<Self> {
        TcpStream::connect(addr).map(Self::over)
    }

    #[track_caller]
    pub(crate) fn connect(addr: SocketAddr) -> Self {
        Self::try_connect(addr).expect("the Redis port is open")
    }

    pub(crate) fn over(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        stream.set_write_timeout(Some(PATIENCE)).expect("a socket");
        stream.set_nodelay(true).expect("a socket");
        Self { stream: BufReader::with_capacity(64 * 1024, stream), form: PhantomData }
    }

    pub(crate) fn try_call(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<R> {
        self.stream.get_mut().write_all(&encode(args))?;
        read(&mut self.stream)
    }

    /// Sends commands of space-separated words in one pipeline, and returns their replies.
    pub(crate) fn try_say_all(&mut self, commands: &[impl AsRef<str>]) -> io::Result<Vec<R>> {
        let mut requests = Vec::new();
        for words in commands {
            encode_into(&mut requests, &Vec::from_iter(words.as_ref().split_ascii_whitespace()))?;
        }
        self.stream.get_mut().write_all(&requests)?;
        commands.iter().map(|_| read(&mut self.stream)).collect()
    }

    #[track_caller]
    pub(crate) fn say_all(&mut self, commands: &[impl AsRef<str>]) -> Vec<R> {
        self.try_say_all(commands).expect("the server replies")
    }

    #[track_caller]
    pub(crate) fn say(&mut self, words: &str) -> R {
        self.say_all(&[words]).remove(0)
    }

    /// Repeats a command until it has the expected reply.
    #[track_caller]
    pub(crate) fn wait_reply(&mut self, words: &str, expected: &R) {
        wait_for(&format!("{words} returns {expected:?}"), PATIENCE, || match self.say(words) {
            reply if reply == *expected => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    #[track_caller]
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the server takes requests");
    }

    /// Reads the next reply.
    #[track_caller]
    pub(crate) fn reply(&mut self) -> R {
        read(&mut self.stream).expect("the server replies")
    }

    /// Waits until the server sends data or closes the connection. Returns whether it closed it without a reset.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.stream.read(&mut [0]).is_ok_and(|read| read == 0)
    }
}

impl Client {
    /// Runs a full `SCAN` with these options. Returns the keys and the largest cursor.
    #[track_caller]
    pub(crate) fn scan(&mut self, options: &str) -> (Vec<Vec<u8>>, u64) {
        let (mut keys, mut cursor, mut greatest) = (Vec::new(), 0, 0);
        loop {
            let page = self.say(&format!("SCAN {cursor} {options}")).items();
            let [next, found] = <[Reply; 2]>::try_from(page).expect("a cursor and keys");
            keys.extend(found.items().into_iter().map(Reply::bytes));
            cursor = String::from_utf8_lossy(&next.bytes()).parse().expect("a number");
            greatest = greatest.max(cursor);
            if cursor == 0 {
                return (keys, greatest);
            }
        }
    }

    #[track_caller]
    pub(crate) fn call(&mut self, args: &[&[u8]]) -> Reply {
        self.try_call(args).expect("the server replies")
    }
}

impl RawClient {
    /// Runs a full `SCAN` with these options. Returns the keys, sorted, and the number of calls that it took.
    #[track_caller]
    pub(crate) fn scan(&mut self, options: &str) -> (Vec<String>, usize) {
        let (mut cursor, mut keys, mut calls) = ("0".to_owned(), Vec::new(), 0);
        loop {
            let page = self.say(&format!("SCAN {cursor} {options}"));
            keys.extend(page.items()[1].texts().into_iter().map(str::to_owned));
            (cursor, calls) = (page.items()[0].text().to_owned(), calls + 1);
            if cursor == "0" {
                keys.sort_unstable();
                return (keys, calls);
            }
        }
    }

    #[track_caller]
    pub(crate) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> RawReply {
        self.try_call(args).expect("the server replies")
    }

    /// Returns the value of a reply, whose bytes [`RawReply`] would escape.
    #[track_caller]
    pub(crate) fn value(&mut self, args: &[&str]) -> Reply {
        self.send(&encode(args));
        read(&mut self.stream).expect("the server replies")
    }
}

/// Encodes a request as an array of bulk strings.
pub(crate) fn encode(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, args).expect("a vector takes all");
    bytes
}

fn encode_into(bytes: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
    write!(bytes, "*{}\r\n", args.len())?;
    for arg in args.iter().map(AsRef::as_ref) {
        write!(bytes, "${}\r\n", arg.len())?;
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    Ok(())
}

fn read<R: FromResp>(stream: &mut impl BufRead) -> io::Result<R> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    let malformed = || io::Error::other(format!("the reply is malformed or cut off: {line:?}"));
    let text = line.strip_suffix("\r\n").ok_or_else(malformed)?;
    let length = || text[1..].parse::<usize>().map_err(|_| malformed());
    match text.chars().next() {
        Some('+' | '-' | '_' | ':' | ',' | '#' | '(') => Ok(R::from_line(text.to_owned())),
        Some('$' | '*') if &text[1..] == "-1" => Ok(R::from_line(text.to_owned())),
        Some(kind @ ('$' | '=')) => {
            let mut bytes = vec![0; length()? + 2];
            stream.read_exact(&mut bytes)?;
            bytes.truncate(bytes.strip_suffix(b"\r\n").ok_or_else(malformed)?.len());
            Ok(R::from_string(kind, bytes))
        }
        Some(kind @ ('*' | '~' | '%' | '>')) => {
            let count = length()? * if kind == '%' { 2 } else { 1 };
            Ok(R::from_items(kind, (0..count).map(|_| read(stream)).collect::<io::Result<_>>()?))
        }
        _ => Err(malformed()),
    }
}
