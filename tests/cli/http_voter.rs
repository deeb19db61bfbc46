//! A single voter with both HTTP ports, and a client that keeps its connection.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};

use super::voter::Voter;
use super::web::{Response, TOKEN, addr_of, health_addr, request};
use crate::support::once::Lab;
use crate::support::wait::{HANG_TIMEOUT, until};

pub(super) struct HttpVoter {
    pub(super) voter: Voter,
    pub(super) api: SocketAddr,
    pub(super) health: SocketAddr,
}

impl HttpVoter {
    /// Starts `once serve` with `more` arguments after the shell commands of `setup`.
    pub(super) fn start(setup: &str, more: &str) -> Self {
        Self::start_under("", setup, more)
    }

    /// Starts `once serve` as the command of `wrapper`.
    pub(super) fn start_under(wrapper: &str, setup: &str, more: &str) -> Self {
        let voter = Voter::start_under(
            wrapper,
            &format!("umask 077; echo {TOKEN} > token; {setup}"),
            &format!(
                "--http 127.0.0.1:0 --http-token-file token --health 127.0.0.1:0 {more} 2> log"
            ),
        );
        let api = addr_of(&voter.lab, "log");
        let health = health_addr(&voter.lab);
        Self { voter, api, health }
    }

    pub(super) fn lab(&self) -> &Lab {
        &self.voter.lab
    }

    pub(super) fn connect(&self) -> Connection {
        Connection::open(self.api)
    }

    /// Returns the sum of the series of a metric whose labels contain `labels`.
    pub(super) fn metric(&self, name: &str, labels: &str) -> u64 {
        // The health port closes a connection whose request is half a second late.
        let metrics = until("the metrics are served", || {
            Some(request(self.health, "GET", "/metrics", &[], None)).filter(|it| it.status == 200)
        });
        let prefix = format!("{name}{{");
        let series = metrics.body.lines();
        let series = series.filter(|line| line.starts_with(&prefix) && line.contains(labels));
        let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        values.sum()
    }

    pub(super) fn has_logged(&self, text: &str) -> bool {
        self.lab().lines("log").concat().contains(text)
    }
}

pub(super) struct Connection(pub(super) TcpStream);

impl Connection {
    pub(super) fn open(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        Self(stream)
    }

    /// Sends a request's head, which announces a body of `length` bytes, and then `body`.
    pub(super) fn send(
        &mut self,
        line: &str,
        bearer: &str,
        length: usize,
        body: &str,
    ) -> io::Result<()> {
        let head = format!("Host: x\r\nAuthorization: Bearer {bearer}\r\nContent-Length: {length}");
        (self.0).write_all(format!("{line} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())
    }

    /// Reads a response. Its status is 0 if the connection was closed instead.
    pub(super) fn receive(&self) -> Response {
        Response::read(&self.0)
    }

    pub(super) fn request_as(&mut self, bearer: &str, line: &str, body: &str) -> Response {
        let _ = self.send(line, bearer, body.len(), body);
        self.receive()
    }

    pub(super) fn request(&mut self, line: &str, body: &str) -> Response {
        self.request_as(TOKEN, line, body)
    }
}
