//! A replica of a service example, with a client for its HTTP port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::ExitStatus;

use rustix::process::{Pid, Signal, kill_process};

use super::replica::Replica;
use crate::support::wait::{HANG_TIMEOUT, until};

/// A replica, which is killed when it is dropped.
pub struct Server {
    pub replica: Replica,
    pub addr: String,
}

impl Server {
    pub fn start(name: &str, voters: &str, dir: &Path) -> Self {
        let replica = Replica::start(name, voters, dir);
        let addr = replica.wait_for_line("HTTP at ");
        Self { replica, addr }
    }

    /// Returns the status and the body of the response.
    pub fn get(&self, path: &str) -> (u16, String) {
        response(send(&self.addr, &get_request(path)))
    }

    pub fn until_ready(&self) {
        until("the replica is ready", || self.get("/readyz").0 == 200);
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.replica.process)
    }

    /// Sends a signal, and waits until the replica has begun to stop.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
        self.replica.wait_for_line("draining");
    }

    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let process = &mut self.replica.process;
        until("the replica exits", || process.try_wait().unwrap())
    }

    pub fn expect_clean_exit(&mut self) {
        let status = self.wait_for_exit();
        assert!(status.success(), "{status}");
    }
}

pub fn get_request(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
}

pub fn send(addr: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

pub fn read_to_end(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

/// Returns the status and the body.
pub fn response(stream: TcpStream) -> (u16, String) {
    let text = read_to_end(stream);
    let (head, body) = text.split_once("\r\n\r\n").expect("a response");
    let status = head.split(' ').nth(1).expect("a status");

    (status.parse().unwrap(), body.into())
}
