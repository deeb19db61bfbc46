//! Three replicas of a service as three processes on this machine, so that an example can kill
//! them. In production, they run on three machines with the same environment variables.

#![allow(dead_code, reason = "each example uses its own part")]

use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::UdpSocket;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use raft_once::{Network, Secret};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The environment variable that names a replica. The parent process does not have it.
const NAME: &str = "RAFT_ONCE_NAME";

/// How long `Replicas::wait_for` waits.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the node and returns it with its name, if this process is a replica.
pub async fn start() -> Result<Option<(String, Network)>, Box<dyn Error>> {
    let Ok(name) = std::env::var(NAME) else {
        return Ok(None);
    };
    Ok(Some((name, Network::from_env().await?)))
}

/// The replica processes, which are killed when this is dropped.
pub struct Replicas {
    secret: tempfile::NamedTempFile,
    data_dir: tempfile::TempDir,
    voters: String,
    running: Vec<(String, Child)>,
    /// The lines that any replica has printed.
    output: (Sender<String>, Receiver<String>),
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

        // Only this user may read the secret.
        let mut secret = tempfile::NamedTempFile::new()?;
        write!(secret, "{}", Secret::generate().to_hex())?;

        Ok(Self {
            secret,
            data_dir: tempfile::tempdir()?,
            voters: voters.join(","),
            running: Vec::new(),
            output: channel(),
        })
    }

    /// Starts a replica by running this program again with its name.
    pub fn start(&mut self, name: &str) -> Result<(), Box<dyn Error>> {
        println!("-- {name} starts");
        let mut child = Command::new(std::env::current_exe()?)
            .env(NAME, name)
            .env("RAFT_ONCE_DATA_DIR", self.data_dir.path().join(name))
            .env("RAFT_ONCE_SECRET_FILE", self.secret.path())
            .env("RAFT_ONCE_VOTERS", &self.voters)
            .stdout(Stdio::piped())
            .spawn()?;
        let output = self.output.0.clone();
        let lines = child
            .stdout
            .take()
            .map(|stdout| BufReader::new(stdout).lines());
        std::thread::spawn(move || {
            for line in lines.into_iter().flatten().map_while(Result::ok) {
                println!("{line}");
                let _ = output.send(line);
            }
        });
        self.running.push((name.into(), child));
        Ok(())
    }

    /// Kills a replica without a graceful shutdown.
    pub fn kill(&mut self, name: &str) -> Result<(), Box<dyn Error>> {
        println!("-- {name} is killed");
        while let Some(at) = self.running.iter().position(|(running, _)| running == name) {
            let (_, mut child) = self.running.remove(at);
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Passes each printed line to `parse`, until that returns a value.
    pub fn wait_for<T>(
        &self,
        mut parse: impl FnMut(&str) -> Option<T>,
    ) -> Result<T, Box<dyn Error>> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if let Some(parsed) = parse(&self.output.1.recv_timeout(remaining)?) {
                return Ok(parsed);
            }
        }
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        for (_, child) in &mut self.running {
            // It may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
