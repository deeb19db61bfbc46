//! Three voters of the `once` command, used through its HTTP API.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, StatusCode};
use tokio::sync::Mutex;

use crate::child::{self, Child};
use crate::footprint::Footprint;
use crate::http::{self, Connection};
use crate::load::{self, Load};
use crate::ours::VOTERS;
use crate::plan::{numbered_key, random_key, value};
use crate::ports;
use crate::proc;
use crate::samples::Samples;

/// A large state that was kept replays its log first.
const LEADER_TIMEOUT: Duration = Duration::from_secs(600);

pub struct OnceServe {
    program: PathBuf,
    directory: PathBuf,
    voters: Vec<Voter>,
    /// An admin's ticket.
    pub ticket: String,
    pub authorization: HeaderValue,
}

struct Voter {
    name: &'static str,
    api: String,
    health: String,
    args: Vec<String>,
    process: Option<Child>,
}

impl OnceServe {
    /// Starts a new cluster, or the one that an earlier run has left in `directory`.
    pub fn start(program: &Path, directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let path = |name: &str| directory.join(name).display().to_string();
        let local = |port: u16| format!("127.0.0.1:{port}");
        if !directory.join("voters").exists() {
            let list = VOTERS.iter().zip(ports::free_udp::<3>()?);
            let list: Vec<String> = list
                .map(|(name, port)| format!("{name}={}", local(port)))
                .collect();
            child::run(Command::new(program).args(["secret", "--out", &path("secret")]))?;
            std::fs::write(path("voters"), list.join(","))?;
        }
        let cluster = [
            format!("--voters={}", std::fs::read_to_string(path("voters"))?),
            format!("--secret-file={}", path("secret")),
        ];
        let mut ticket = Command::new(program);
        let ticket = child::run(ticket.args(["ticket", "--may=admin"]).args(&cluster))?;
        let mut voters = Vec::new();
        for (name, ports) in VOTERS.into_iter().zip(ports::free_tcp::<6>()?.chunks(2)) {
            let (api, health) = (local(ports[0]), local(ports[1]));
            let mut args = vec![
                "serve".into(),
                format!("--voter={name}"),
                format!("--data-dir={}", path(name)),
                format!("--http={api}"),
                format!("--health={health}"),
            ];
            args.extend_from_slice(&cluster);
            voters.push(Voter {
                name,
                api,
                health,
                args,
                process: None,
            });
        }
        let _ = std::fs::remove_dir_all(path("replaced"));
        let mut once = Self {
            program: program.into(),
            directory: directory.into(),
            voters,
            ticket: ticket.trim().into(),
            authorization: format!("Bearer {}", ticket.trim()).parse()?,
        };
        (0..VOTERS.len()).try_for_each(|n| once.start_voter(n))?;
        Ok(once)
    }

    pub fn start_voter(&mut self, n: usize) -> Result<()> {
        let voter = &mut self.voters[n];
        let process = Child::start(voter.name, &self.program, &voter.args, &self.directory)?;
        voter.process = Some(process);
        Ok(())
    }

    pub fn address(&self, n: usize) -> String {
        self.voters[n].api.clone()
    }

    pub fn process_id(&self, n: usize) -> Result<u32> {
        let process = self.voters[n].process.as_ref();
        process.map(Child::id).context("the voter is not running")
    }

    fn ids(&self) -> Result<Vec<u32>> {
        (0..VOTERS.len()).map(|n| self.process_id(n)).collect()
    }

    pub fn take_process(&mut self, n: usize) -> Result<Child> {
        let process = self.voters[n].process.take();
        process.context("the voter is not running")
    }

    pub fn footprints(&self) -> Result<Vec<Footprint>> {
        let voters = self.ids()?.into_iter().zip(VOTERS);
        voters
            .map(|(id, name)| Footprint::of(id, &self.directory.join(name), "log"))
            .collect()
    }

    /// Runs a subcommand as an admin.
    pub async fn command(&self, args: &[&str]) -> Result<()> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(args).kill_on_drop(true);
        command.env("ONCE_TICKET", &self.ticket);
        command.env("ONCE_STATE_DIR", self.directory.join("state"));
        let output = command.output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "once {args:?} failed: {errors}");
        Ok(())
    }

    /// Replaces a stopped voter with an empty one.
    pub async fn replace(&mut self, n: usize) -> Result<()> {
        let old = self.directory.join(VOTERS[n]);
        // Deleting gigabytes would keep the disk of the other voters busy.
        let aside = self.directory.join("replaced");
        std::fs::rename(old, aside)?;
        self.start_voter(n)?;
        self.command(&["members", "replace", VOTERS[n]]).await?;
        self.wait_until_ready(n).await
    }

    /// Waits until the voter is ready, as a rolling restart does.
    pub async fn wait_until_ready(&mut self, n: usize) -> Result<()> {
        let voter = &mut self.voters[n];
        while !voter.is_ready().await.unwrap_or(false) {
            voter.check()?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Waits until a ready voter is the Raft leader, and returns its number.
    pub async fn leader(&mut self) -> Result<usize> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            for (n, voter) in self.voters.iter_mut().enumerate() {
                voter.check()?;
                if voter.leads().await.unwrap_or(false) {
                    return Ok(n);
                }
            }
            ensure!(Instant::now() < deadline, "`once serve` elected no leader");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Claims new cells at the Raft leader.
    pub async fn claim(&mut self, load: Load) -> Result<Samples> {
        let leader = self.leader().await?;
        let (address, ids) = (self.address(leader), self.ids()?);
        let authorization = self.authorization.clone();
        let request = move |number| {
            let request = Request::put(format!("/api/cells/{}", numbered_key(number)));
            let request = request.header(AUTHORIZATION, authorization.clone());
            Ok(request.body(value(load.value_bytes))?)
        };
        http::run(&address, &ids, load, request, is_won).await
    }

    /// Reserves and then writes random keys of an expiring map, at the Raft leader.
    pub async fn reserve_and_put(&mut self, ttl: Duration, load: Load) -> Result<Samples> {
        let leader = self.leader().await?;
        let (address, ids) = (self.address(leader), self.ids()?);
        let mut connections = Vec::new();
        for _ in 0..load.clients {
            connections.push(Arc::new(Mutex::new(Connection::open(&address).await?)));
        }
        let authorization = self.authorization.clone();
        let cycles = load::run(load, move |client, number| {
            let connection = connections[client as usize].clone();
            let path = format!("/api/expiring-maps/responses/{}", random_key(number));
            let reserve = Request::post(format!("{path}/reserve?id={number}"))
                .header(AUTHORIZATION, authorization.clone())
                .body(String::new());
            let put = Request::put(format!("{path}?id={number}&ttl={}s", ttl.as_secs()))
                .header(AUTHORIZATION, authorization.clone())
                .body(value(load.value_bytes));
            async move {
                let mut connection = connection.lock().await;
                let reserved = connection.send(reserve?).await?;
                let is_granted = reserved.status() == StatusCode::ACCEPTED;
                ensure!(is_granted, "a new key was not granted: {reserved:?}");
                let stored = connection.send(put?).await?;
                ensure!(
                    is_won(&stored),
                    "the write of a reserved key failed: {stored:?}"
                );
                Ok(())
            }
        });
        proc::metered(&ids, cycles).await
    }
}

pub fn is_won(response: &http::Response) -> bool {
    let header = response.headers().get("once-won");
    header.is_some_and(|won| won == "true")
}

impl Voter {
    /// Fails if the voter has exited by itself.
    fn check(&mut self) -> Result<()> {
        self.process.as_mut().map_or(Ok(()), Child::check)
    }

    async fn get(&self, path: &str) -> Result<http::Response> {
        let mut connection = Connection::open(&self.health).await?;
        connection
            .send(Request::get(path).body(String::new())?)
            .await
    }

    async fn is_ready(&self) -> Result<bool> {
        Ok(self.get("/readyz").await?.status().is_success())
    }

    async fn leads(&self) -> Result<bool> {
        let leader = format!(r#""leader":"{}""#, self.name);
        let status = self.get("/status").await?;
        Ok(self.is_ready().await? && status.body().replace(' ', "").contains(&leader))
    }
}
