//! Turns the text of a [`Sample`] into commands, and fills the keys that it names.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::client::{Client, TableRow};
use super::commands::{LIBRARY, SCRIPT};
use super::sample::{Form, Sample};

const ADD_ENTRIES: &str = "for _, id in ipairs(ARGV) do redis.call('XADD', KEYS[1], id, 'f', 'v') end";
const CALL_ARGUMENTS: &str = "return redis.call(unpack(ARGV))";

/// The parts of a request that only a server knows.
pub(super) struct Notation {
    table: Vec<TableRow>,
    sha: Bytes,
    payload: Bytes,
}

/// The way to fill one of the keys that have the size under test.
pub(super) struct Filling<'a> {
    name: &'a str,
    command: &'static str,
    element: fn(usize) -> String,
}

impl Notation {
    /// Also loads the script and the library that samples call.
    pub(super) async fn new(client: &mut Client) -> Self {
        let table = client.command_table().await;
        client.call(&["FUNCTION", "LOAD", LIBRARY]).await.unwrap();
        let sha = client.call(&["SCRIPT", "LOAD", SCRIPT]).await.unwrap().text;
        client.require("SET payload v").await;
        let payload = client.require("DUMP payload").await.text;
        client.require("DEL payload").await;
        Self { table, sha, payload }
    }

    /// Returns the request in this form. It stays plain if it has several commands, or if the table forbids the form.
    pub(super) fn in_form(&self, sample: Sample, form: Form) -> String {
        let request = sample.request();
        if request.contains(';') {
            return request.to_owned();
        }
        let command = self.table.iter().find(|command| sample.is_of(&command.name)).expect(request);
        match form {
            Form::Transaction if command.runs_in_transactions => format!("MULTI; {request}; EXEC"),
            Form::Script if command.runs_in_scripts => {
                let keys = key_names(request);
                let declared = String::from_iter(keys.iter().map(|key| format!(" {key}")));
                format!("EVAL CALL_ARGUMENTS {}{declared} {request}", keys.len())
            }
            _ => request.to_owned(),
        }
    }

    /// Splits a command, and inserts the arguments that are binary or have spaces.
    pub(super) fn words(&self, command: &str) -> Vec<Bytes> {
        let argument = |word: &str| match word {
            "ADD_ENTRIES" => ADD_ENTRIES.into(),
            "CALL_ARGUMENTS" => CALL_ARGUMENTS.into(),
            "LIBRARY" => LIBRARY.into(),
            "SCRIPT" => SCRIPT.into(),
            "SHA" => self.sha.clone(),
            "PAYLOAD" => self.payload.clone(),
            _ => Bytes::copy_from_slice(word.as_bytes()),
        };
        command.split(' ').map(argument).collect()
    }
}

impl<'a> Filling<'a> {
    /// Returns `None` for a key that starts empty.
    pub(super) fn of(name: &'a str) -> Option<Self> {
        let (command, element): (&str, fn(usize) -> String) = match name {
            "@hash" => ("HSET", |at| format!("m{at:05} v")),
            "@set" => ("SADD", |at| format!("m{at:05}")),
            "@zset" => ("ZADD", |at| format!("{at} m{at:05}")),
            "@geo" => ("GEOADD", |at| {
                format!("{}.{} {}.{} m{at:05}", at / 10 % 100, at % 10, at / 10_000, at / 1_000 % 10)
            }),
            "@list" => ("RPUSH", |at| format!("m{at:05}")),
            "@stream" => ("EVAL ADD_ENTRIES 1", |at| format!("{at}-1")),
            "@hll" => ("PFADD", |at| format!("m{at:05}")),
            "@string" => ("APPEND", |at| format!("m{at:05}")),
            _ => return None,
        };
        Some(Self { name, command, element })
    }

    /// Returns the command that adds these elements.
    pub(super) fn command(&self, elements: Range<usize>) -> String {
        let separator = if self.name == "@string" { "" } else { " " };
        let elements = Vec::from_iter(elements.map(self.element));
        format!("{} {} {}", self.command, self.name, elements.join(separator))
    }

    /// Returns the commands that follow the last element.
    pub(super) fn final_commands(&self) -> &'static [&'static str] {
        if self.name == "@stream" {
            &["XGROUP CREATE @stream group 0", "XREADGROUP GROUP group reader COUNT 60 STREAMS @stream >"]
        } else {
            &[]
        }
    }
}

pub(super) fn key_names(text: &str) -> BTreeSet<&str> {
    text.split([' ', ';']).filter(|word| word.starts_with('@')).collect()
}
