//! A minimal HTTP client, which sends exactly the given headers.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use super::PATIENCE;
use super::process::local;

/// Sends a request with the given method, path and header lines to a port on loopback. Returns the status code
/// and the body.
pub(crate) fn request(port: u16, line: &str, headers: &str) -> Result<(u16, String), String> {
    let (head, body) = exchange(port, line, headers)?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or("no status code")?;
    Ok((code, body))
}

/// Like [`request`], but returns the whole head instead of the status code.
pub(crate) fn exchange(port: u16, line: &str, headers: &str) -> Result<(String, String), String> {
    let why = |error: std::io::Error| error.to_string();
    let mut stream = TcpStream::connect(local(port)).map_err(why)?;
    stream.set_read_timeout(Some(PATIENCE)).map_err(why)?;
    let request = format!("{line} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).map_err(why)?;
    // The read timeout applies to each read, so an event stream would never reach it.
    let (deadline, mut response) = (Instant::now() + PATIENCE, Vec::new());
    let mut chunk = [0; 4096];
    while let read @ 1.. = stream.read(&mut chunk).map_err(why)? {
        response.extend_from_slice(&chunk[..read]);
        if Instant::now() > deadline {
            return Err(format!("the answer does not end: {}", String::from_utf8_lossy(&response)));
        }
    }
    let response = String::from_utf8(response).map_err(|error| error.to_string())?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no head")?;
    Ok((head.to_owned(), body.to_owned()))
}
