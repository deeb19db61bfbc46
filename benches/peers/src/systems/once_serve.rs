//! Three voters of the `once` command, used through its HTTP API.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, StatusCode};
use tokio::sync::Mutex;

use crate::child::{self, Child};
use crate::http::{self, Connection};
use crate::load::{self, Load};
use crate::ours::VOTERS;
use crate::plan::{numbered_key, random_key, value};
use crate::ports;
use crate::proc;
use crate::samples::Samples;

const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

pub struct OnceServe {
    voters: Vec<Voter>,
    authorization: HeaderValue,
}

struct Voter {
    name: &'static str,
    api: String,
    health: String,
    process: Child,
}

impl OnceServe {
    pub fn start(program: &Path, directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let path = |name: &str| directory.join(name).display().to_string();
        let local = |port: u16| format!("127.0.0.1:{port}");
        let list = VOTERS.iter().zip(ports::free_udp::<3>()?);
        let list: Vec<String> = list
            .map(|(name, port)| format!("{name}={}", local(port)))
            .collect();
        let cluster = [
            format!("--voters={}", list.join(",")),
            format!("--secret-file={}", path("secret")),
        ];
        child::run(Command::new(program).args(["secret", "--out", &path("secret")]))?;
        let ticket = child::run(Command::new(program).arg("ticket").args(&cluster))?;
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
            let process = Child::start(name, program, &args, directory)?;
            voters.push(Voter {
                name,
                api,
                health,
                process,
            });
        }
        Ok(Self {
            voters,
            authorization: format!("Bearer {}", ticket.trim()).parse()?,
        })
    }

    /// Waits until a ready voter is the Raft leader, and returns the address of its API.
    async fn leader(&mut self) -> Result<String> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            for voter in &mut self.voters {
                voter.process.check()?;
                if voter.leads().await.unwrap_or(false) {
                    return Ok(voter.api.clone());
                }
            }
            ensure!(Instant::now() < deadline, "`once serve` elected no leader");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Claims new cells at the Raft leader.
    pub async fn claim(&mut self, load: Load) -> Result<Samples> {
        let address = self.leader().await?;
        let ids: Vec<u32> = self.voters.iter().map(|voter| voter.process.id()).collect();
        let authorization = self.authorization.clone();
        let request = move |number| {
            let request = Request::put(format!("/api/cells/{}", numbered_key(number)));
            let request = request.header(AUTHORIZATION, authorization.clone());
            Ok(request.body(value(load.value_bytes))?)
        };
        let won = |response: &http::Response| {
            let header = response.headers().get("once-won");
            header.is_some_and(|won| won == "true")
        };
        http::run(&address, &ids, load, request, won).await
    }

    /// Reserves and then writes random keys of an expiring map, at the Raft leader.
    pub async fn reserve_and_put(&mut self, ttl: Duration, load: Load) -> Result<Samples> {
        let address = self.leader().await?;
        let ids: Vec<u32> = self.voters.iter().map(|voter| voter.process.id()).collect();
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
                let won = stored.headers().get("once-won");
                let is_won = won.is_some_and(|won| won == "true");
                ensure!(is_won, "the write of a reserved key failed: {stored:?}");
                Ok(())
            }
        });
        proc::metered(&ids, cycles).await
    }
}

impl Voter {
    async fn leads(&self) -> Result<bool> {
        let get = |path| Request::get(path).body(String::new());
        let ready = Connection::open(&self.health)
            .await?
            .send(get("/readyz")?)
            .await?;
        let status = Connection::open(&self.health)
            .await?
            .send(get("/status")?)
            .await?;
        let leader = format!(r#""leader":"{}""#, self.name);
        Ok(ready.status().is_success() && status.body().replace(' ', "").contains(&leader))
    }
}
