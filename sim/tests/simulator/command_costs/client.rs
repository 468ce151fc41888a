//! A Redis client that finds errors at any depth of a reply, and reads the command table.

use bytes::{Buf, Bytes};
use rumour::internals::{LocalConnection, LocalServer};

pub(super) struct Client {
    connection: LocalConnection,
    /// The size of all replies so far.
    pub(super) reply_bytes: usize,
}

/// A scalar has only `text`, and an aggregate only `items`.
#[derive(Default)]
pub(super) struct Reply {
    pub(super) text: Bytes,
    pub(super) items: Vec<Reply>,
}

/// A subcommand, or a command that has none.
pub(super) struct TableRow {
    pub(super) name: String,
    pub(super) has_keys: bool,
    pub(super) runs_in_transactions: bool,
    pub(super) runs_in_scripts: bool,
}

impl Client {
    pub(super) fn connect(server: &LocalServer) -> Self {
        Self { connection: server.connect(), reply_bytes: 0 }
    }

    /// Sends a command, and returns the bytes of its replies and pushes.
    pub(super) async fn exchange(&mut self, words: &[impl AsRef<[u8]>]) -> Bytes {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n", word.as_ref().len()).as_bytes());
            request.extend_from_slice(word.as_ref());
            request.extend_from_slice(b"\r\n");
        }
        let input = Box::pin(self.connection.exchange(&request)).await;
        self.reply_bytes += input.len();
        input
    }

    /// Sends a command. Returns the last reply or push, or the first error.
    pub(super) async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply, String> {
        let mut input = self.exchange(words).await;
        loop {
            let reply = parse(&mut input)?;
            if input.is_empty() {
                return Ok(reply);
            }
        }
    }

    /// Sends a command that must succeed, and whose arguments have no spaces.
    pub(super) async fn require(&mut self, command: &str) -> Reply {
        let words = Vec::from_iter(command.split(' '));
        self.call(&words).await.unwrap_or_else(|error| panic!("{command:.80}: {error}"))
    }

    pub(super) async fn command_table(&mut self) -> Vec<TableRow> {
        let mut rows = Vec::new();
        collect_rows(&self.require("COMMAND").await, &mut rows);
        rows
    }
}

fn collect_rows(table: &Reply, rows: &mut Vec<TableRow>) {
    for row in &table.items {
        let [name, _arity, flags, first_key, .., subcommands] = &row.items[..] else {
            panic!("a row of COMMAND is too short");
        };
        let has_flag = |wanted: &str| flags.items.iter().any(|flag| flag.text == wanted);
        if subcommands.items.is_empty() {
            rows.push(TableRow {
                name: String::from_utf8_lossy(&name.text).into_owned(),
                has_keys: first_key.text != "0" || has_flag("movablekeys"),
                runs_in_transactions: !has_flag("no_multi"),
                runs_in_scripts: !has_flag("noscript") && !has_flag("no_multi"),
            });
        }
        collect_rows(subcommands, rows);
    }
}

/// Takes one reply of RESP2 or RESP3 from the front of `input`.
fn parse(input: &mut Bytes) -> Result<Reply, String> {
    let end = input.iter().position(|byte| *byte == b'\r').ok_or("the connection was closed")?;
    let kind = input[0];
    let mut reply = Reply { text: input.split_to(end + 2).slice(1..end), ..Reply::default() };
    let length = String::from_utf8_lossy(&reply.text).parse::<usize>();
    match (kind, length) {
        (b'-', _) => return Err(String::from_utf8_lossy(&reply.text).into_owned()),
        (b'$' | b'=', Ok(length)) => {
            reply.text = input.split_to(length);
            input.advance(2);
        }
        (b'*' | b'~' | b'>' | b'%', Ok(length)) => {
            let count = if kind == b'%' { 2 * length } else { length };
            reply.text.clear();
            reply.items = (0..count).map(|_| parse(input)).collect::<Result<_, _>>()?;
        }
        _ => {}
    }
    Ok(reply)
}
