//! A minimal HTTP client.

use std::fmt::Write as _;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

use crate::support::once::Lab;
use crate::support::wait::{HANG_TIMEOUT, until};

pub const TOKEN: &str = "0123456789abcdef";

/// Waits until a voter logs the address of its API, and returns it.
pub fn addr_of(lab: &Lab, log: &str) -> SocketAddr {
    until("the API listens", || {
        let lines = lab.lines(log);
        let found = lines.iter().find_map(|line| line.split_once("at http://"));
        let (at, _) = found?.1.split_once('/')?;
        at.parse().ok()
    })
}

/// For a request without the token.
pub const NO_TOKEN: (&str, &str) = ("Authorization", "none");

pub const JSON: (&str, &str) = ("Content-Type", "application/json");

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Response {
    fn parse(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
        let status = head.split(' ').nth(1);
        Self {
            status: status.and_then(|status| status.parse().ok()).unwrap_or(0),
            head: head.into(),
            body: body.into(),
        }
    }

    pub fn read(mut stream: impl Read) -> Self {
        let (mut bytes, mut chunk) = (Vec::new(), [0; 4096]);
        // The server may leave the connection open.
        while !Self::parse(&bytes).is_complete() {
            match stream.read(&mut chunk) {
                Ok(read @ 1..) => bytes.extend(&chunk[..read]),
                // SIGCHLD interrupts a read with a timeout, which is not restarted automatically.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => break,
            }
        }
        Self::parse(&bytes)
    }

    fn is_complete(&self) -> bool {
        let length = self.header("content-length");
        let length = length.and_then(|length| length.parse::<usize>().ok());
        length.is_some_and(|length| self.body.len() >= length)
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    #[track_caller]
    pub fn expect(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        if self.body.is_empty() {
            Value::Null
        } else {
            self.json()
        }
    }

    #[track_caller]
    pub fn expect_text(&self, text: &str) {
        assert_eq!((self.status, &*self.body), (200, text), "{self:?}");
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let lines = self.head.lines().skip(1);
        let mut headers = lines.filter_map(|line| line.split_once(':'));
        let found = headers.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.trim())
    }
}

/// Sends one request on a new connection, with the API token unless `headers` replace it.
pub fn request(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<&str>,
) -> Response {
    let mut head = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    if !headers.iter().any(|(name, _)| *name == "Host") {
        write!(head, "Host: {addr}\r\n").unwrap();
    }
    if !headers.iter().any(|(name, _)| *name == "Authorization") {
        write!(head, "Authorization: Bearer {TOKEN}\r\n").unwrap();
    }
    for (name, value) in headers {
        write!(head, "{name}: {value}\r\n").unwrap();
    }
    if let Some(body) = body {
        write!(head, "Content-Length: {}\r\n", body.len()).unwrap();
    }
    raw(addr, format!("{head}\r\n{}", body.unwrap_or("")).as_bytes())
}

/// Sends bytes as they are. A server that refuses them need not read them all.
pub fn raw(addr: SocketAddr, request: &[u8]) -> Response {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    let _ = stream.write_all(request);
    Response::read(stream)
}

/// A client that keeps its connection.
pub struct Connection(pub TcpStream);

impl Connection {
    pub fn open(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        Self(stream)
    }

    /// Sends a request's head, which announces a body of `length` bytes, and then `body`.
    pub fn send(&mut self, line: &str, bearer: &str, length: usize, body: &str) -> io::Result<()> {
        let head = format!("Host: x\r\nAuthorization: Bearer {bearer}\r\nContent-Length: {length}");
        (self.0).write_all(format!("{line} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())
    }

    /// Reads a response. Its status is 0 if the connection was closed instead.
    pub fn receive(&self) -> Response {
        Response::read(&self.0)
    }

    pub fn request_as(&mut self, bearer: &str, line: &str, body: &str) -> Response {
        let _ = self.send(line, bearer, body.len(), body);
        self.receive()
    }

    pub fn request(&mut self, line: &str, body: &str) -> Response {
        self.request_as(TOKEN, line, body)
    }
}
