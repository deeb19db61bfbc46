//! Three replicas of a service as three processes on this machine, so that an example can kill
//! them. Real ones run on three machines, with the same environment.

#![allow(dead_code, reason = "each example uses its own part")]

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use raft_once::Network;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// By this a process knows which replica it is.
const NAME: &str = "RAFT_ONCE_NAME";

/// How long anything may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// If this process is a replica: its name, and its node.
pub async fn start() -> Result<Option<(String, Network)>, Box<dyn Error>> {
    let Ok(name) = std::env::var(NAME) else {
        return Ok(None);
    };
    Ok(Some((name, Network::from_env().await?)))
}

/// The replicas, as the one who starts and kills them sees them.
pub struct Replicas {
    folder: tempfile::TempDir,
    voters: String,
    running: Vec<(String, Child)>,
    said: (Sender<String>, Receiver<String>),
}

impl Replicas {
    pub fn new() -> Result<Self, Box<dyn Error>> {
        // All are bound before any is released, so that no two ports are the same.
        let sockets = NAMES.map(|_| UdpSocket::bind("127.0.0.1:0"));
        let mut voters = Vec::new();
        for (name, socket) in NAMES.into_iter().zip(&sockets) {
            let socket = socket.as_ref().map_err(ToString::to_string)?;
            voters.push(format!("{name}={}", socket.local_addr()?));
        }
        Ok(Self {
            folder: tempfile::tempdir()?,
            voters: voters.join(","),
            running: Vec::new(),
            said: channel(),
        })
    }

    /// Starts a replica: this program again, with its name.
    pub fn start(&mut self, name: &str) -> Result<(), Box<dyn Error>> {
        println!("-- {name} starts");
        let mut child = Command::new(std::env::current_exe()?)
            .env(NAME, name)
            .env("RAFT_ONCE_DATA_DIR", self.folder.path().join(name))
            .env("RAFT_ONCE_VOTERS", &self.voters)
            .stdout(Stdio::piped())
            .spawn()?;
        let (lines, said) = (child.stdout.take(), self.said.0.clone());
        let lines = lines.map(|stdout| BufReader::new(stdout).lines());
        std::thread::spawn(move || {
            for line in lines.into_iter().flatten().map_while(Result::ok) {
                println!("{line}");
                let _ = said.send(line);
            }
        });
        self.running.push((name.into(), child));
        Ok(())
    }

    /// Kills a replica: it has no time to say goodbye.
    pub fn kill(&mut self, name: &str) -> Result<(), Box<dyn Error>> {
        println!("-- {name} is killed");
        while let Some(at) = self.running.iter().position(|(running, _)| running == name) {
            let (_, mut child) = self.running.remove(at);
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Waits until the replicas have said something that ends the wait.
    pub fn until<T>(&self, mut found: impl FnMut(&str) -> Option<T>) -> Result<T, Box<dyn Error>> {
        let until = Instant::now() + PATIENCE;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if let Some(found) = found(&self.said.1.recv_timeout(left)?) {
                return Ok(found);
            }
        }
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        for (_, child) in &mut self.running {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
