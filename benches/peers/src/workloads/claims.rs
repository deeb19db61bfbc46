//! The latency and throughput of claims of new cells.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;

use anyhow::Result;

use super::shown;
use crate::format;
use crate::load::{self, Load};
use crate::plan::{ClientPool, VALUE_BYTES, value};
use crate::report::quantity::Quantity;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::samples::Samples;
use crate::systems::etcd::Etcd;
use crate::systems::hiqlite::Hiqlite;
use crate::systems::raft_once::{Client, RaftOnce};
use crate::systems::redis::Redis;
use crate::systems::{ETCD, HIQLITE, OURS, REDIS};

const ONE: ClientPool = ClientPool {
    clients: 1,
    value_bytes: VALUE_BYTES,
};

/// A system, and where its clients are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    Ours(Client),
    Etcd {
        at_leader: bool,
    },
    Hiqlite {
        at_leader: bool,
    },
    Redis,
    /// The baseline: an append and an fsync.
    Disk,
}

impl Target {
    fn system(self) -> &'static str {
        match self {
            Self::Ours(_) => OURS,
            Self::Etcd { .. } => ETCD,
            Self::Hiqlite { .. } => HIQLITE,
            Self::Redis => REDIS,
            Self::Disk => "the disk alone",
        }
    }

    fn case(self) -> &'static str {
        match self {
            Self::Ours(Client::Leader) => "in the leader",
            Self::Ours(Client::OtherVoter) => "in another voter",
            Self::Ours(Client::Observer) => "in an observer",
            Self::Etcd { at_leader: true } => "remote, to the leader",
            Self::Etcd { at_leader: false } => "remote, to a follower",
            Self::Hiqlite { at_leader: true } => "in the leader",
            Self::Hiqlite { at_leader: false } => "in another node",
            Self::Redis => "remote",
            Self::Disk => "append and fsync",
        }
    }
}

struct Systems {
    ours: RaftOnce,
    etcd: Option<Etcd>,
    hiqlite: Option<Hiqlite>,
    redis: Option<Redis>,
    disk: Arc<File>,
}

impl Systems {
    async fn start(run: &mut Run) -> Result<Self> {
        let ours = RaftOnce::start(run.directory("raft-once")).await?;
        let etcd = match run.available.etcd.clone() {
            Some(program) => Some(Etcd::start(&program, run.directory("etcd")).await?),
            None => None,
        };
        let hiqlite = if run.available.hiqlite {
            Some(Hiqlite::start(run.directory("hiqlite")).await?)
        } else {
            None
        };
        let redis = match run.available.redis.clone() {
            Some(program) => Some(Redis::start(&program, run.directory("redis")).await?),
            None => None,
        };
        let disk = Arc::new(File::create(run.directory("disk"))?);
        Ok(Self {
            ours,
            etcd,
            hiqlite,
            redis,
            disk,
        })
    }

    fn targets(&self) -> Vec<Target> {
        let mut targets = vec![
            Target::Ours(Client::Leader),
            Target::Ours(Client::OtherVoter),
            Target::Ours(Client::Observer),
        ];
        if self.etcd.is_some() {
            targets.extend([true, false].map(|at_leader| Target::Etcd { at_leader }));
        }
        if self.hiqlite.is_some() {
            targets.extend([true, false].map(|at_leader| Target::Hiqlite { at_leader }));
        }
        targets.extend(self.redis.iter().map(|_| Target::Redis));
        targets
    }

    async fn claim(&mut self, target: Target, load: Load) -> Result<Samples> {
        match target {
            Target::Ours(client) => self.ours.claim(client, load).await,
            Target::Etcd { at_leader } => match &self.etcd {
                Some(etcd) => etcd.claim(at_leader, load).await,
                None => Ok(Samples::default()),
            },
            Target::Hiqlite { at_leader } => match &mut self.hiqlite {
                Some(hiqlite) => hiqlite.claim(at_leader, load).await,
                None => Ok(Samples::default()),
            },
            Target::Redis => match &self.redis {
                Some(redis) => redis.claim(load).await,
                None => Ok(Samples::default()),
            },
            Target::Disk => append(self.disk.clone(), load).await,
        }
    }
}

async fn append(disk: Arc<File>, load: Load) -> Result<Samples> {
    load::run(load, move |_, _| {
        let disk = disk.clone();
        async move {
            // Blocking the thread is harmless, because nothing else runs during this turn.
            (&*disk).write_all(value(load.value_bytes).as_bytes())?;
            Ok(disk.sync_data()?)
        }
    })
    .await
}

/// Each target with its samples from all rounds.
type Results = Vec<(Target, Samples)>;

fn empty_results(targets: &[Target]) -> Results {
    let targets = targets.iter();
    targets.map(|t| (*t, Samples::default())).collect()
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut systems = Systems::start(run).await?;
    let targets = systems.targets();
    let mut alone = empty_results(&[&targets[..], &[Target::Disk]].concat());
    let mut together = run
        .plan
        .client_pools
        .map(|pool| (pool, empty_results(&targets)));
    for round in 0..run.plan.rounds {
        take_turns(run, &mut systems, &mut alone, round, ONE).await?;
        for (pool, results) in &mut together {
            take_turns(run, &mut systems, results, round, *pool).await?;
        }
    }
    systems.ours.stop().await;
    Ok(vec![latency(&alone), throughput(&together)])
}

async fn take_turns(
    run: &mut Run,
    systems: &mut Systems,
    results: &mut Results,
    round: usize,
    pool: ClientPool,
) -> Result<()> {
    // The order rotates, so that no target is always first.
    let count = results.len();
    results.rotate_left(round % count);
    for (target, samples) in &mut *results {
        let sized = |load| Load {
            value_bytes: pool.value_bytes,
            ..load
        };
        let warm_up = sized(run.warm_up(pool.clients));
        systems.claim(*target, warm_up).await?;
        let measured = sized(run.measure(pool.clients));
        samples.add(systems.claim(*target, measured).await?);
    }
    results.rotate_right(round % count);
    Ok(())
}

fn of_etcd(results: &Results) -> impl Iterator<Item = &Samples> {
    let etcd = results.iter().filter(|(target, _)| target.system() == ETCD);
    etcd.map(|(_, samples)| samples)
}

fn latency(results: &Results) -> Section {
    let best_etcd = Quantity::duration(of_etcd(results).filter_map(Samples::median).min());
    let mut table = Table::new(&[
        "System",
        "Client",
        "Median",
        "p99",
        "Median to etcd's",
        "CPU",
        "Claims",
    ]);
    for (target, samples) in results {
        let median = Quantity::duration(samples.median());
        table.rows.push(vec![
            target.system().into(),
            target.case().into(),
            median.shown(),
            shown(samples.p99()),
            median.ratio_to(&best_etcd),
            shown(samples.cpu_per_operation()),
            format::count(samples.count()),
        ]);
    }
    Section {
        title: "A claim of a fresh cell, one client".into(),
        text: "One client claims one new key after another. raft-once opens a `Once` and claims \
               it, etcd runs a transaction that puts the key if its version is 0, and Redis \
               runs `SET NX`. Every system responds after an fsync, which in Redis is on one \
               disk. CPU is that of all servers per claim, so it includes embedded clients but \
               no others."
            .into(),
        tables: vec![table],
        ..Section::default()
    }
}

fn throughput(together: &[(ClientPool, Results)]) -> Section {
    Section {
        title: "Claims of fresh cells, many clients".into(),
        text: "Each client has one claim in flight. The clients of etcd and Redis share a \
               process and have one connection each; those of raft-once and hiqlite are tasks \
               in the named node."
            .into(),
        tables: together.iter().map(rates).collect(),
        ..Section::default()
    }
}

fn rates((pool, results): &(ClientPool, Results)) -> Table {
    let what = format!(
        "{} clients, values of {} bytes",
        pool.clients, pool.value_bytes
    );
    let best_etcd = Quantity::rate(of_etcd(results).filter_map(Samples::rate).reduce(f64::max));
    let mut table = Table::new(&[
        &what,
        "Client",
        "Claims",
        "To etcd's",
        "Median",
        "p99",
        "CPU",
    ]);
    for (target, samples) in results {
        let rate = Quantity::rate(samples.rate());
        table.rows.push(vec![
            target.system().into(),
            target.case().into(),
            rate.shown(),
            rate.ratio_to(&best_etcd),
            shown(samples.median()),
            shown(samples.p99()),
            shown(samples.cpu_per_operation()),
        ]);
    }
    table
}
