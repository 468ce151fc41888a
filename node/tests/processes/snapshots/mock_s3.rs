//! An S3 server on loopback with one bucket, `bucket`, whose replies a test can replace.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::support::{Node, Spec, local};

/// Keys per page of a listing. Small, so that every listing has several pages.
const PAGE_KEYS: usize = 4;
const TRANSFER_STEPS: u32 = 20;

pub(super) struct MockS3 {
    addr: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Response>,
    faults: Vec<Fault>,
    requests: Vec<Request>,
    /// The time that the body of each part takes, in either direction.
    part_time: Duration,
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    /// The method and the target, such as `PUT /bucket/key`.
    pub(super) line: String,
    pub(super) headers: BTreeMap<String, String>,
}

#[derive(Clone)]
pub(super) struct Response {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

struct Fault {
    method: &'static str,
    target: &'static str,
    times: usize,
    response: Response,
}

impl Response {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: String::new(), body: body.into() }
    }

    pub(super) fn error(status: u16, code: &str) -> Self {
        Self::new(
            status,
            format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>No</Message></Error>"),
        )
    }

    pub(super) fn object(body: impl Into<Vec<u8>>) -> Self {
        let object = Self::new(200, body);
        let etag = format!("\"{:x}\"", xxhash_rust::xxh3::xxh3_64(&object.body));
        object.with("etag", &etag)
    }

    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }
}

impl MockS3 {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind(local(0)).expect("a free port");
        let mock = Self { addr: listener.local_addr().expect("an address"), state: Arc::default() };
        let state = Arc::downgrade(&mock.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(state) = state.upgrade() else { return };
                std::thread::spawn(move || serve(&stream, &state));
            }
        });
        mock
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// Directs both S3 and instance metadata requests here, so that no test can reach AWS.
    pub(super) fn direct(&self, command: &mut Command) {
        command.env("AWS_ENDPOINT", self.url()).env("AWS_METADATA_ENDPOINT", self.url());
    }

    /// Directs requests here and provides an access key.
    pub(super) fn configure(&self, command: &mut Command) {
        self.direct(command.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test"));
    }

    pub(super) fn serve_node(&self, spec: &Spec) -> Node {
        spec.serve_as(|command| self.configure(command))
    }

    pub(super) fn insert(&self, key: &str, object: Response) {
        self.state.lock().objects.insert(key.to_owned(), object);
    }

    pub(super) fn text(&self, key: &str) -> Option<String> {
        self.state.lock().objects.get(key).map(|object| String::from_utf8_lossy(&object.body).into_owned())
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    /// Answers the next `times` matching requests with `response` instead of executing them. A request
    /// matches if it has this method and its target contains `target`.
    pub(super) fn fail(&self, method: &'static str, target: &'static str, times: usize, response: Response) {
        self.state.lock().faults.push(Fault { method, target, times, response });
    }

    pub(super) fn slow_down_parts(&self, time: Duration) {
        self.state.lock().part_time = time;
    }

    pub(super) fn heal(&self) {
        self.state.lock().faults.clear();
    }

    pub(super) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state.lock().requests)
    }
}

impl Drop for MockS3 {
    fn drop(&mut self) {
        // Wake the listener, which exits when it finds that the state was dropped.
        self.state = Arc::default();
        let _ = TcpStream::connect(self.addr);
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)?.replace(" HTTP/1.1", "");
    let header =
        |line: String| line.split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned()));
    let request = Request { line, headers: lines.filter_map(header).collect() };
    let mut body =
        vec![0; request.headers.get("content-length").and_then(|text| text.parse().ok()).unwrap_or(0)];
    let time = if request.line.ends_with("-00000.part") { state.lock().part_time } else { Duration::ZERO };
    let step = body.len().div_ceil(TRANSFER_STEPS as usize).max(1);
    for chunk in body.chunks_mut(step) {
        std::thread::sleep(time / TRANSFER_STEPS);
        reader.read_exact(chunk)?;
    }
    let Response { status, headers, body } = state.lock().answer(&request, body);
    let head = format!(
        "HTTP/1.1 {status} -\r\n{headers}content-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes())?;
    let body = if request.line.starts_with("HEAD") { &[] } else { &body[..] };
    for chunk in body.chunks(body.len().div_ceil(TRANSFER_STEPS as usize).max(1)) {
        std::thread::sleep(time / TRANSFER_STEPS);
        stream.write_all(chunk)?;
    }
    Ok(())
}

impl State {
    fn answer(&mut self, request: &Request, body: Vec<u8>) -> Response {
        self.requests.push(request.clone());
        let (method, target) = request.line.split_once(' ').expect("a request line");
        let applies =
            |fault: &&mut Fault| fault.times > 0 && fault.method == method && target.contains(fault.target);
        if let Some(fault) = self.faults.iter_mut().find(applies) {
            fault.times -= 1;
            return fault.response.clone();
        }
        if let Some(query) = target.strip_prefix("/bucket?") {
            return self.list(&url::form_urlencoded::parse(query.as_bytes()).into_owned().collect());
        }
        let Some(key) = target.strip_prefix("/bucket/") else { return Response::error(404, "NoSuchBucket") };
        match method {
            "PUT" => self.put(key, &request.headers, body),
            "DELETE" => {
                self.objects.remove(key);
                Response::new(204, "")
            }
            _ => self.objects.get(key).cloned().unwrap_or_else(|| Response::error(404, "NoSuchKey")),
        }
    }

    fn put(&mut self, key: &str, headers: &BTreeMap<String, String>, body: Vec<u8>) -> Response {
        let present = self.objects.get(key);
        let differs = |etag: &String| present.is_none_or(|object| !object.headers.contains(etag));
        if present.is_some() && headers.contains_key("if-none-match")
            || headers.get("if-match").is_some_and(differs)
        {
            return Response::error(412, "PreconditionFailed");
        }
        let metadata = headers.iter().filter(|(name, _)| name.starts_with("x-amz-meta-"));
        let object = metadata.fold(Response::object(body), |object, (name, value)| object.with(name, value));
        let response = Response { body: Vec::new(), ..object.clone() };
        self.objects.insert(key.to_owned(), object);
        response
    }

    fn list(&self, query: &BTreeMap<String, String>) -> Response {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let after = query.get("continuation-token").map(|token| hex::decode(token).expect("our token"));
        let is_wanted = |key: &&String| key.starts_with(prefix) && Some(key.as_bytes()) > after.as_deref();
        let keys: Vec<_> = self.objects.keys().filter(is_wanted).collect();
        let mut xml = format!("<ListBucketResult><IsTruncated>{}</IsTruncated>", keys.len() > PAGE_KEYS);
        for key in keys.iter().take(PAGE_KEYS) {
            let escape = |c: char| match c {
                '\0'..='\x08' | '\n' | '&' | '<' => format!("&#x{:x};", u32::from(c)),
                _ => c.to_string(),
            };
            let key: String = key.chars().map(escape).collect();
            xml += &format!("<Contents><Key>{key}</Key><Size>1</Size>");
            xml += "<LastModified>2020-01-01T00:00:00Z</LastModified></Contents>";
        }
        if keys.len() > PAGE_KEYS {
            xml += &format!(
                "<NextContinuationToken>{}</NextContinuationToken>",
                hex::encode(keys[PAGE_KEYS - 1])
            );
        }
        Response::new(200, xml + "</ListBucketResult>")
    }
}
