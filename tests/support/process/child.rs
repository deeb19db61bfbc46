//! The child's side: a node that executes commands from stdin.

use std::collections::HashMap;
use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use raft_once::{Claim, EmptyDisk, Error, Network, NetworkError, Once, OnceError, Secret};

use super::{CHILD, FIELD, MARK, RECORD, Spec};
use crate::support::wait::HANG_TIMEOUT;

impl Spec {
    pub(super) fn to_env(&self) -> (&'static str, String) {
        let mut lines = vec![format!("network={}", self.network)];
        for (name, addr) in &self.voters {
            lines.push(format!("elect={name}@{addr}"));
        }
        let dir = self.dir.as_ref().map(|dir| dir.display().to_string());
        let timeout = self.write_timeout_ms.map(|ms| ms.to_string());
        let segment = self.segment_bytes.map(|bytes| bytes.to_string());
        let changes = self.abort_after_changes.map(|changes| changes.to_string());
        for (key, value) in [
            ("voter", &self.voter),
            ("dir", &dir),
            ("secret", &self.secret),
            ("bind", &self.bind),
            ("write_timeout_ms", &timeout),
            ("log", &self.log),
            ("segment_bytes", &segment),
            ("abort_after_changes", &changes),
        ] {
            if let Some(value) = value {
                lines.push(format!("{key}={value}"));
            }
        }
        lines.push(format!("log_times={}", self.log_times));
        (CHILD, lines.join("\n"))
    }

    fn from_env(text: &str) -> Self {
        let mut spec = Self::default();
        for line in text.lines() {
            let (key, value) = line.split_once('=').expect("key=value");
            let some = || Some(value.to_string());
            match key {
                "network" => spec.network = value.into(),
                "elect" => {
                    let (name, addr) = value.split_once('@').expect("name@addr");
                    spec.voters.push((name.into(), addr.into()));
                }
                "voter" => spec.voter = some(),
                "dir" => spec.dir = Some(value.into()),
                "secret" => spec.secret = some(),
                "bind" => spec.bind = some(),
                "write_timeout_ms" => spec.write_timeout_ms = Some(value.parse().expect("ms")),
                "log" => spec.log = some(),
                "log_times" => spec.log_times = value == "true",
                "segment_bytes" => spec.segment_bytes = Some(value.parse().expect("bytes")),
                "abort_after_changes" => {
                    spec.abort_after_changes = Some(value.parse().expect("a number"));
                }
                _ => panic!("unknown key {key}"),
            }
        }
        spec
    }

    async fn start(&self) -> Result<Network, NetworkError> {
        let mut builder = Network::builder(&self.network).voters(self.voters.clone());
        if let Some(voter) = &self.voter {
            builder = builder.name(voter);
        }
        if let Some(dir) = &self.dir {
            builder = builder.data_dir(dir);
        }
        if let Some(secret) = &self.secret {
            builder = builder.secret(secret.parse::<Secret>().expect("a good secret"));
        }
        if let Some(bind) = &self.bind {
            builder = builder.bind(bind.parse::<SocketAddr>().expect("an address"));
            // These clusters are disposable, and some are on tmpfs, which a first start refuses.
            builder = builder.empty_disk(EmptyDisk::Bootstrap);
        }
        if let Some(ms) = self.write_timeout_ms {
            builder = builder.write_timeout_ms(ms);
        }
        if let Some(bytes) = self.segment_bytes {
            builder = builder.segment_bytes_max(bytes);
        }
        if let (Some(dir), Some(changes)) = (&self.dir, self.abort_after_changes) {
            builder = builder.aborting_data_dir(dir, changes);
        }
        let deadline = tokio::time::Instant::now() + HANG_TIMEOUT / 2;
        loop {
            match builder.clone().start().await {
                // Another process may have taken the port for a moment.
                Err(NetworkError::Bind { .. }) if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                result => return result,
            }
        }
    }
}

/// Further commands of one test, to the node of the child.
pub type More = fn(Network, Vec<String>) -> BoxFuture<'static, Vec<String>>;

/// Runs the node that the environment describes, until stdin ends; without one, returns.
pub fn child_entry() {
    child_entry_with(|_, words| {
        Box::pin(async move { vec!["error".into(), format!("unknown command {words:?}")] })
    });
}

/// [`child_entry`] with more commands than the usual ones.
pub fn child_entry_with(more: More) {
    let Ok(spec) = std::env::var(CHILD) else {
        return;
    };
    let spec = Spec::from_env(&spec);
    let filter = spec.log.as_deref().unwrap_or("warn");
    let logging = tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::new(filter))
        .with_writer(std::io::stderr)
        .with_ansi(false);
    if spec.log_times {
        logging.init();
    } else {
        logging.without_time().init();
    }
    let (commands, mut received) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let Ok(line) = line else { break };
            let _ = commands.send(line);
        }
        std::process::exit(0);
    });
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let network = match spec.start().await {
            Ok(network) => network,
            Err(error) => {
                send_reply("0", &["failed".into(), error.to_string()]);
                std::process::exit(1);
            }
        };
        send_reply("0", &["ready".into(), network.local_addr().to_string()]);
        let node = Arc::new(Running {
            network,
            more,
            cells: Mutex::default(),
        });
        while let Some(line) = received.recv().await {
            let node = node.clone();
            tokio::spawn(async move {
                let words: Vec<&str> = line.split(FIELD).collect();
                send_reply(words[0], &node.execute(&words[1..]).await);
            });
        }
    });
}

/// One write, so that lines of two tasks do not mix.
fn send_reply(id: &str, fields: &[String]) {
    let text = fields.join(&FIELD.to_string()).replace('\n', " ");
    let mut out = std::io::stdout().lock();
    // A parent that is gone does not read it.
    let _ = out.write_all(format!("\n{MARK}{id}{FIELD}{text}\n").as_bytes());
    let _ = out.flush();
}

struct Running {
    network: Network,
    more: More,
    cells: Mutex<HashMap<String, Once<String>>>,
}

impl Running {
    fn cell(&self, name: &str) -> Once<String> {
        let mut cells = self.cells.lock().unwrap();
        let cell = cells
            .entry(name.to_string())
            .or_insert_with(|| Once::writer(&self.network, name));
        cell.clone()
    }

    async fn execute(&self, words: &[&str]) -> Vec<String> {
        let reply = |words: &[&dyn ToString]| words.iter().map(|w| w.to_string()).collect();
        match *words {
            ["write", cell, value] => match self.cell(cell).write(value.into()).await {
                Ok(version) => reply(&[&"ok", &version.as_u64()]),
                Err(Error::Offline(value)) => reply(&[&"offline", &value]),
                Err(error) => reply(&[&"error", &error]),
            },
            ["claim", cell, value] => match self.cell(cell).claim(value.to_string()).await {
                Ok(Claim::Won(version)) => reply(&[&"won", &version.as_u64()]),
                Ok(Claim::Lost {
                    winner,
                    version,
                    offered,
                    ..
                }) => reply(&[&"lost", &version.as_u64(), &winner, &offered]),
                Err(OnceError::Offline(_)) => reply(&[&"offline", &value]),
                Err(error) => reply(&[&"error", &error]),
            },
            ["read", cell] => found(self.cell(cell).read()),
            ["linear", cell] => match self.cell(cell).read_linearizable().await {
                Ok(value) => found(value),
                Err(OnceError::Offline(_)) => reply(&[&"offline"]),
                Err(error) => reply(&[&"error", &error]),
            },
            ["wait", cell] => match self.cell(cell).await_value().await {
                Ok(value) => found(Some(value)),
                Err(error) => reply(&[&"error", &error]),
            },
            ["online", cell] => reply(&[&format!("{:?}", self.cell(cell).when().online().await)]),
            ["offline", cell] => reply(&[&format!("{:?}", self.cell(cell).when().offline().await)]),
            ["group", cell] => reply(&[&self.cell(cell).group_id()]),
            ["decision", cell] => match self.cell(cell).decision() {
                Some(decision) => reply(&[&"some", &decision.version.as_u64(), &decision.winner]),
                None => reply(&[&"none"]),
            },
            ["status"] => self.status(),
            ["replace", voter] => match self.network.replace_voter(voter).await {
                Ok(members) => reply(&[&"ok", &members.len()]),
                Err(error) => reply(&[&"error", &error]),
            },
            ["shutdown"] => {
                self.network.shutdown().await;
                reply(&[&"done"])
            }
            _ => {
                let words = words.iter().map(ToString::to_string).collect();
                (self.more)(self.network.clone(), words).await
            }
        }
    }

    fn status(&self) -> Vec<String> {
        let status = self.network.status();
        let field = FIELD.to_string();
        let mut records = vec![
            [
                status.is_connected.to_string(),
                status.waiting_for.clone(),
                status.failure.unwrap_or_default(),
                status.term.to_string(),
            ]
            .join(&field),
        ];
        for voter in status.voters {
            let linked = voter.linked.to_string();
            let error = voter.error.unwrap_or_default();
            records.push(["voter".into(), voter.name, linked, error].join(&field));
        }
        for cell in status.cells {
            let (version, decided, online) = (cell.version.as_u64(), cell.decided, cell.online);
            let summary = format!("version {version}, decided: {decided}, online: {online}");
            records.push(["cell".into(), cell.group.to_string(), summary].join(&field));
        }
        vec![records.join(&RECORD.to_string())]
    }
}

fn found(value: Option<String>) -> Vec<String> {
    match value {
        Some(value) => vec!["some".into(), value],
        None => vec!["none".into()],
    }
}
