//! An expiring map of `once serve`, which an observer fills and counts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use raft_once::{Network, OnceMap};
use tokio::time::sleep;

use super::arrivals::Endpoint;
use super::events::Cluster;
use super::report;
use crate::footprint::mean;
use crate::format;
use crate::http;
use crate::load::{self, Load};
use crate::plan::{Tails, UNLIMITED, VALUE_BYTES, uuid_key, value};
use crate::report::section::Table;
use crate::systems::once_serve::{OnceServe, is_won};

pub const CLIENTS: u64 = 256;

const MAP: &str = "keys";
const TTL: Duration = Duration::from_secs(24 * 3600);

pub struct LargeMap {
    once: OnceServe,
    observer: Network,
    backup: PathBuf,
    /// The entries other than those that expire together.
    lasting: u64,
    /// The HTTP writes since `lasting` was counted.
    arrivals: Arc<AtomicU64>,
    /// The rate that `fill` measured last.
    claims_per_second: f64,
}

impl LargeMap {
    pub async fn start(program: &Path, directory: &Path) -> Result<Self> {
        let mut once = OnceServe::start(program, directory)?;
        once.leader().await?;
        Ok(Self {
            observer: Network::join(once.ticket.parse::<raft_once::Ticket>()?).await?,
            once,
            backup: directory.join("backup"),
            lasting: 0,
            arrivals: Arc::default(),
            claims_per_second: 0.0,
        })
    }

    async fn len(&self) -> Result<u64> {
        let map = OnceMap::<String, String>::expiring(&self.observer, MAP, TTL);
        Ok(map.len().await?)
    }

    /// Writes entries that expire in random order, within a second after `deadline`.
    ///
    /// This is several times faster than the measured writes: it needs no HTTP, and its keys ascend
    /// through the same key space, so that a flush touches few blocks.
    async fn write(&self, count: u64, deadline: Instant) -> Result<()> {
        let observer = self.observer.clone();
        load::all(0, count, CLIENTS, move |n| {
            let key = format!("{:08x}{}", (n << 32) / count, &uuid_key()[8..]);
            let jitter = Duration::from_millis(rand::random_range(1..1_000));
            let ttl = deadline.saturating_duration_since(Instant::now()) + jitter;
            let map = OnceMap::expiring(&observer, MAP, ttl);
            async move {
                let claim = map.claim(key, value(VALUE_BYTES)).await?;
                ensure!(claim.is_won(), "a new entry was already claimed");
                Ok(())
            }
        })
        .await
    }

    /// Fills the map, and measures the highest rate of claims when it is new and at each size.
    pub async fn fill(&mut self, plan: &Tails) -> Result<Table> {
        let header = ["Entries", "Claims", "Highest", "Memory", "State", "Log"];
        let mut table = Table::new(&header);
        let mut sizes: Vec<u64> = plan.entries.clone();
        let first = self.len().await?;
        sizes.retain(|size| *size > first);
        for size in [first].into_iter().chain(sizes) {
            let missing = size.saturating_sub(self.len().await?);
            self.write(missing, Instant::now() + TTL).await?;
            let (entries, leader) = (self.len().await?, self.once.leader().await?);
            let Endpoint {
                address,
                request,
                won,
            } = self.endpoint(leader);
            let load = Load {
                first: 0,
                count: UNLIMITED,
                within: plan.quiet,
                clients: CLIENTS,
                value_bytes: VALUE_BYTES,
            };
            let samples = http::run(&address, &[], load, move |_| request(), won).await?;
            let rate = samples.rate().context("no claim has ended")?;
            self.claims_per_second = rate;
            let voters = self.once.footprints()?;
            let row = vec![
                format::count(entries as usize),
                format::rate(rate),
                crate::workloads::shown(samples.max()),
                format::bytes(mean(&voters, |voter| voter.resident_bytes)),
                format::bytes(mean(&voters, |voter| voter.state_bytes)),
                format::bytes(mean(&voters, |voter| voter.log_bytes)),
            ];
            report(&mut table, row);
        }
        Ok(table)
    }

    /// Restores the backup, if one was taken, and deletes it.
    pub async fn restore_backup(self) -> Result<Option<Table>> {
        let Ok(file) = self.backup.metadata() else {
            return Ok(None);
        };
        let (start, target) = (Instant::now(), self.backup.with_file_name("restored"));
        let (from, to) = (self.backup.display(), target.display());
        let args = ["restore", &from.to_string(), &format!("--data-dir={to}")];
        self.once.command(&args).await?;
        let mut table = Table::new(&["Backup", "Restore takes"]);
        let size = format::bytes(file.len() as f64);
        report(&mut table, vec![size, format::duration(start.elapsed())]);
        std::fs::remove_dir_all(target)?;
        std::fs::remove_file(&self.backup)?;
        Ok(Some(table))
    }
}

impl Cluster for LargeMap {
    async fn leader(&mut self) -> Result<usize> {
        self.once.leader().await
    }

    fn endpoint(&self, server: usize) -> Endpoint {
        let (authorization, arrivals) = (self.once.authorization.clone(), self.arrivals.clone());
        let request = move || {
            arrivals.fetch_add(1, Ordering::Relaxed);
            let (key, ttl) = (uuid_key(), TTL.as_secs());
            let request = Request::put(format!("/api/expiring-maps/{MAP}/{key}?ttl={ttl}s"));
            let request = request.header(AUTHORIZATION, authorization.clone());
            Ok(request.body(value(VALUE_BYTES))?)
        };
        Endpoint {
            address: self.once.address(server),
            request: Box::new(request),
            won: is_won,
        }
    }

    fn process_id(&self, server: usize) -> Result<u32> {
        self.once.process_id(server)
    }

    async fn stop(&mut self, server: usize) -> Result<()> {
        self.once.take_process(server)?.terminate().await
    }

    fn kill(&mut self, server: usize) -> Result<()> {
        self.once.take_process(server).map(drop)
    }

    async fn resume(&mut self, server: usize) -> Result<()> {
        self.once.start_voter(server)?;
        self.once.wait_until_ready(server).await
    }

    async fn replace(&mut self, server: usize) -> Result<()> {
        self.once.replace(server).await
    }

    async fn backup(&mut self) -> Result<()> {
        let path = self.backup.display().to_string();
        self.once.command(&["backup", &path]).await
    }

    async fn write_expiring(&mut self, count: u64) -> Result<Instant> {
        const SLACK: Duration = Duration::from_secs(10);
        let fill_time = Duration::from_secs_f64(1.5 * count as f64 / self.claims_per_second);
        self.lasting = self.len().await?;
        self.arrivals.store(0, Ordering::Relaxed);
        let deadline = Instant::now() + fill_time + SLACK;
        self.write(count, deadline).await?;
        let has_all = self.len().await? == self.lasting + count;
        ensure!(has_all, "entries expired before the last was written");
        Ok(deadline)
    }

    async fn wait_for_removal(&mut self) -> Result<()> {
        loop {
            // Writes are counted before they are sent, so this errs by at most those in flight.
            let len = self.len().await?;
            if len <= self.lasting + self.arrivals.load(Ordering::Relaxed) {
                return Ok(());
            }
            sleep(Duration::from_millis(500)).await;
        }
    }
}
