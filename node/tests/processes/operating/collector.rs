//! An OTLP/HTTP collector on loopback that records requests and answers from a script.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::Value;

use crate::support::{PATIENCE, local, wait_for};

#[derive(Debug, Clone)]
pub(super) struct Export {
    /// Connections are numbered in the order in which they were accepted.
    pub(super) connection: usize,
    pub(super) at: SystemTime,
    pub(super) path: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Value,
}

impl Export {
    pub(super) fn spans(&self) -> &[Value] {
        self.body["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().expect("spans")
    }

    pub(super) fn resource(&self, key: &str) -> Option<&str> {
        let attributes = self.body["resourceSpans"][0]["resource"]["attributes"].as_array()?;
        attributes.iter().find(|attribute| attribute["key"] == key)?["value"]["stringValue"].as_str()
    }
}

#[derive(Clone)]
pub(super) enum Answer {
    /// A status, which header lines may follow, and a body.
    Http(String, String),
    Disconnect,
    Never,
}

impl Answer {
    pub(super) fn status(status: &str) -> Self {
        Self::Http(status.to_owned(), "{}".to_owned())
    }
}

#[derive(Default)]
struct State {
    script: VecDeque<Answer>,
    exports: Vec<Export>,
}

pub(super) struct Collector {
    pub(super) port: u16,
    state: Arc<Mutex<State>>,
}

impl Collector {
    pub(super) fn start() -> Self {
        Self::listen(0, None)
    }

    pub(super) fn listen(port: u16, tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind(local(port)).expect("a port");
        let collector = Self { port: listener.local_addr().expect("its port").port(), state: Arc::default() };
        let state = Arc::clone(&collector.state);
        std::thread::spawn(move || {
            for (connection, stream) in listener.incoming().map_while(Result::ok).enumerate() {
                let (state, tls) = (Arc::clone(&state), tls.clone());
                std::thread::spawn(move || match tls {
                    Some(tls) => {
                        let session = ServerConnection::new(tls).expect("a TLS session");
                        serve(StreamOwned::new(session, stream), connection, &state)
                    }
                    None => serve(stream, connection, &state),
                });
            }
        });
        collector
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", local(self.port))
    }

    /// Sets the answers to the next requests. Later requests succeed.
    pub(super) fn answer(&self, script: impl IntoIterator<Item = Answer>) {
        self.state.lock().script = script.into_iter().collect();
    }

    /// Removes and returns the requests received so far.
    pub(super) fn take(&self) -> Vec<Export> {
        std::mem::take(&mut self.state.lock().exports)
    }

    /// Waits for the next request.
    #[track_caller]
    pub(super) fn next(&self) -> Export {
        wait_for("the collector receives a request", PATIENCE, || {
            let exports = &mut self.state.lock().exports;
            (!exports.is_empty()).then(|| exports.remove(0)).ok_or_else(String::new)
        })
    }
}

fn serve(stream: impl Read + Write, connection: usize, state: &Mutex<State>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let lines = stream.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let Some(path) = head.first().and_then(|line| line.strip_prefix("POST ")?.split(' ').next()) else {
            return Ok(());
        };
        let headers = head.iter().filter_map(|line| line.split_once(": "));
        let headers: BTreeMap<_, _> =
            headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let mut body = vec![0; headers["content-length"].parse().expect("a length")];
        stream.read_exact(&mut body)?;
        let (at, body) = (SystemTime::now(), serde_json::from_slice(&body)?);
        let answer = {
            let mut state = state.lock();
            state.exports.push(Export { connection, at, path: path.to_owned(), headers, body });
            state.script.pop_front().unwrap_or_else(|| Answer::status("200 OK"))
        };
        match answer {
            Answer::Http(status, body) => {
                let head = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
                stream
                    .get_mut()
                    .write_all(format!("HTTP/1.1 {status}\r\n{head}\r\n\r\n{body}").as_bytes())?;
            }
            Answer::Disconnect => return Ok(()),
            Answer::Never => {}
        }
    }
}
