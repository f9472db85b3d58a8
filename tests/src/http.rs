//! A client for single HTTP requests.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use crate::wait::WAIT_TIMEOUT;

/// Sends one request, such as `GET /livez`, with these header lines. Returns the status and the body.
pub fn request(address: &str, line: &str, headers: &[&str]) -> io::Result<(u16, String)> {
    exchange(address, line, headers, &[])
}

/// Works like [`request`], with a body. The headers must state its length.
pub fn exchange(address: &str, line: &str, headers: &[&str], body: &[u8]) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    // Version 1.0 rules out chunked replies.
    stream.write_all(&[format!("{line} HTTP/1.0\r\n{headers}\r\n").as_bytes(), body].concat())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let status = text.split(' ').nth(1).and_then(|status| status.parse().ok());
    let body = text.split_once("\r\n\r\n").map(|(_, body)| body.to_owned());
    status.zip(body).ok_or_else(|| io::Error::other(format!("no response: {text:?}")))
}

/// Sends a GET request that names `address` as its host.
pub fn get(address: &str, path: &str) -> io::Result<(u16, String)> {
    request(address, &format!("GET {path}"), &[&format!("Host: {address}")])
}

/// Sends a POST request that names `address` as its host.
pub fn post(address: &str, path: &str, body: &[u8]) -> io::Result<(u16, String)> {
    let headers = [&format!("Host: {address}"), &format!("Content-Length: {}", body.len())];
    exchange(address, &format!("POST {path}"), &headers.map(String::as_str), body)
}
