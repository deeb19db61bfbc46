//! Claims of fresh cells: how long one takes, and how many are made at once.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;

use anyhow::Result;

use super::shown;
use crate::format;
use crate::load::{self, Load};
use crate::plan::{Crowd, VALUE_BYTES, value};
use crate::report::quantity::Quantity;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::samples::Samples;
use crate::systems::etcd::Etcd;
#[cfg(feature = "hiqlite")]
use crate::systems::hiqlite::Hiqlite;
use crate::systems::raft_once::{Client, RaftOnce};
use crate::systems::redis::Redis;
use crate::systems::{ETCD, HIQLITE, OURS, REDIS};

const ONE: Crowd = Crowd {
    clients: 1,
    value_bytes: VALUE_BYTES,
};

/// Who is asked, and from where.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    Ours(Client),
    Etcd {
        at_leader: bool,
    },
    #[cfg(feature = "hiqlite")]
    Hiqlite {
        at_leader: bool,
    },
    Redis,
    /// No system at all: what the disk takes.
    Disk,
}

impl Target {
    fn system(self) -> &'static str {
        match self {
            Self::Ours(_) => OURS,
            Self::Etcd { .. } => ETCD,
            #[cfg(feature = "hiqlite")]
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
            Self::Etcd { at_leader: true } => "asking the leader",
            Self::Etcd { at_leader: false } => "asking another member",
            #[cfg(feature = "hiqlite")]
            Self::Hiqlite { at_leader: true } => "in the leader",
            #[cfg(feature = "hiqlite")]
            Self::Hiqlite { at_leader: false } => "in another node",
            Self::Redis => "asking the one server",
            Self::Disk => "append and fsync",
        }
    }
}

struct Systems {
    ours: RaftOnce,
    etcd: Option<Etcd>,
    #[cfg(feature = "hiqlite")]
    hiqlite: Hiqlite,
    redis: Option<Redis>,
    disk: Arc<File>,
}

impl Systems {
    async fn start(run: &mut Run) -> Result<Self> {
        let ours = RaftOnce::start(run.folder("raft-once")).await?;
        let etcd = match run.available.etcd.clone() {
            Some(program) => Some(Etcd::start(&program, run.folder("etcd")).await?),
            None => None,
        };
        #[cfg(feature = "hiqlite")]
        let hiqlite = Hiqlite::start(&run.folder("hiqlite")).await?;
        let redis = match run.available.redis.clone() {
            Some(program) => Some(Redis::start(&program, run.folder("redis")).await?),
            None => None,
        };
        let disk = Arc::new(File::create(run.folder("disk"))?);
        Ok(Self {
            ours,
            etcd,
            #[cfg(feature = "hiqlite")]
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
        #[cfg(feature = "hiqlite")]
        targets.extend([true, false].map(|at_leader| Target::Hiqlite { at_leader }));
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
            #[cfg(feature = "hiqlite")]
            Target::Hiqlite { at_leader } => {
                let ids = self.hiqlite.ids();
                crate::proc::metered(&ids, self.hiqlite.claim(at_leader, load)).await
            }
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
            // It blocks its thread, as it should: nothing else is running here.
            (&*disk).write_all(value(load.value_bytes).as_bytes())?;
            Ok(disk.sync_data()?)
        }
    })
    .await
}

/// A target, and what was found of it in all rounds.
type Found = Vec<(Target, Samples)>;

fn nothing_yet(targets: &[Target]) -> Found {
    let targets = targets.iter();
    targets.map(|t| (*t, Samples::default())).collect()
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut systems = Systems::start(run).await?;
    let targets = systems.targets();
    let mut alone = nothing_yet(&[&targets[..], &[Target::Disk]].concat());
    let mut together = run.plan.crowds.map(|crowd| (crowd, nothing_yet(&targets)));
    for round in 0..run.plan.rounds {
        ask_in_turn(run, &mut systems, &mut alone, round, ONE).await?;
        for (crowd, found) in &mut together {
            ask_in_turn(run, &mut systems, found, round, *crowd).await?;
        }
    }
    systems.ours.stop().await;
    Ok(vec![latency(&alone), throughput(&together)])
}

async fn ask_in_turn(
    run: &mut Run,
    systems: &mut Systems,
    found: &mut Found,
    round: usize,
    crowd: Crowd,
) -> Result<()> {
    // Nobody is always the first, or after the same one.
    let count = found.len();
    found.rotate_left(round % count);
    for (target, samples) in &mut *found {
        let sized = |load| Load {
            value_bytes: crowd.value_bytes,
            ..load
        };
        let warm_up = sized(run.warm_up(crowd.clients));
        systems.claim(*target, warm_up).await?;
        let measured = sized(run.measure(crowd.clients));
        samples.add(systems.claim(*target, measured).await?);
    }
    found.rotate_right(round % count);
    Ok(())
}

fn of_etcd(found: &Found) -> impl Iterator<Item = &Samples> {
    let etcd = found.iter().filter(|(target, _)| target.system() == ETCD);
    etcd.map(|(_, samples)| samples)
}

fn latency(found: &Found) -> Section {
    let best_etcd = Quantity::duration(of_etcd(found).filter_map(Samples::median).min());
    let mut table = Table::new(&[
        "System",
        "Client",
        "Median",
        "p99",
        "Median to etcd's",
        "CPU",
        "Claims",
    ]);
    for (target, samples) in found {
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

fn throughput(together: &[(Crowd, Found)]) -> Section {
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

fn rates((crowd, found): &(Crowd, Found)) -> Table {
    let what = format!(
        "{} clients, values of {} bytes",
        crowd.clients, crowd.value_bytes
    );
    let best_etcd = Quantity::rate(of_etcd(found).filter_map(Samples::rate).reduce(f64::max));
    let mut table = Table::new(&[
        &what,
        "Client",
        "Claims",
        "To etcd's",
        "Median",
        "p99",
        "CPU",
    ]);
    for (target, samples) in found {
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
