//! Writes numbered keys, and reads the contents of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Client, Node, PATIENCE, Reply, wait_for};
use crate::shared::resp::encode;

/// Sets `key:N` to `value:N:tag` for all numbers of the range, pipelined.
#[track_caller]
pub(crate) fn write_keys(addr: SocketAddr, numbers: std::ops::Range<u32>, tag: &str) {
    const PIPELINE: usize = 500;

    let mut client = Client::connect(addr);
    let numbers: Vec<u32> = numbers.collect();
    for some in numbers.chunks(PIPELINE) {
        let mut requests = Vec::new();
        for number in some {
            let (key, value) = (format!("key:{number}"), format!("value:{number}:{tag}"));
            requests.extend(encode(&[b"SET", key.as_bytes(), value.as_bytes()]));
        }
        client.send(&requests);
        for number in some {
            assert_eq!(client.reply(), Reply::ok(), "key:{number}");
        }
    }
}

/// A node's keys and values.
pub(crate) type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns the contents that [`write_keys`] produces.
pub(crate) fn written(numbers: std::ops::Range<u32>, tag: &str) -> Contents {
    let pair = |number| (format!("key:{number}").into_bytes(), format!("value:{number}:{tag}").into_bytes());
    numbers.map(pair).collect()
}

/// Reads all keys and values through the Redis port. Fails while the node is joining, or if `DBSIZE`
/// disagrees with the scan.
#[track_caller]
fn contents(addr: SocketAddr) -> Result<Contents, String> {
    let mut client = Client::connect(addr);
    let mut contents = Contents::new();
    let mut cursor = b"0".to_vec();
    loop {
        let mut page = match client.call(&[b"SCAN", &cursor, b"COUNT", b"1000"]) {
            Reply::Error(text) if text.starts_with("LOADING ") => return Err(text),
            page => page.items(),
        };
        let keys: Vec<Vec<u8>> = page.pop().expect("keys").items().into_iter().map(Reply::bytes).collect();
        cursor = page.pop().expect("a cursor").bytes();
        if !keys.is_empty() {
            let mut request: Vec<&[u8]> = vec![b"MGET"];
            request.extend(keys.iter().map(Vec::as_slice));
            let values = client.call(&request).items();
            let there = keys.iter().cloned().zip(values).filter(|(_, value)| *value != Reply::Nil);
            contents.extend(there.map(|(key, value)| (key, value.bytes())));
        }
        if cursor == b"0" {
            break;
        }
    }
    match client.say("DBSIZE") {
        Reply::Number(size) if usize::try_from(size) == Ok(contents.len()) => Ok(contents),
        size => Err(format!("{} keys with a value and DBSIZE {size:?}", contents.len())),
    }
}

impl Node {
    /// Returns the node's keys and values, or an error while they are changing.
    #[track_caller]
    pub(crate) fn contents(&self) -> Result<Contents, String> {
        contents(self.addr())
    }

    /// Waits until the node holds exactly these keys and values.
    #[track_caller]
    pub(crate) fn wait_contents(&self, expected: &Contents, within: Duration) {
        wait_for(&format!("{} holds {} keys", self.spec.name, expected.len()), within, || {
            let held = self.contents()?;
            let right = |(key, value): &(&Vec<u8>, &Vec<u8>)| expected.get(*key) == Some(*value);
            let right = held.iter().filter(right).count();
            if held.len() == expected.len() && right == held.len() {
                Ok(())
            } else {
                Err(format!("{} keys, {right} of them as expected", held.len()))
            }
        });
    }
}

/// Waits until each of the nodes holds exactly these keys and values.
#[track_caller]
pub(crate) fn wait_all_hold(nodes: &[Node], expected: &Contents) {
    for node in nodes {
        node.wait_contents(expected, PATIENCE);
    }
}

/// The types of key that behave differently when they are reused.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Type {
    String,
    Counter,
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
    HyperLogLog,
}

impl Type {
    pub(crate) const ALL: [Self; 8] = [
        Self::String,
        Self::Counter,
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::List,
        Self::Stream,
        Self::HyperLogLog,
    ];
}
