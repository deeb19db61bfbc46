//! Compares this build of raft-once with another, by the CPU time of all processes per claim.
//!
//! The other build is this same program, compiled against another version of the library. Each gets
//! three voters and an observer, and they take turns with equal numbers of claims, so that their
//! states grow alike. CPU time is read before the first turn and after the last, because a voter
//! writes snapshots while the other build has its turn.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::child::Worker;
use crate::format;
use crate::host::Host;
use crate::load::Load;
use crate::ours::{Store, VOTERS};
use crate::report::section::Table;
use crate::run::Run;
use crate::samples::Samples;
use crate::systems::voter;
use crate::workloads::native::{ZONE_FSYNC, ZONE_ROUND_TRIP};
use crate::zone::Zone;
use crate::{ports, proc};

/// How claims arrive.
#[derive(Clone, Copy)]
enum Arrivals {
    /// Each of this many clients waits for its response.
    Clients(u64),
    /// Each of this many clients reserves a key of an expiring map, and then commits its value.
    Reservations(u64),
    /// This many a second, whether or not earlier ones have a response.
    Rate(u64),
}

/// Each with the claims of one turn.
const CASES: [(Arrivals, u64); 6] = [
    (Arrivals::Clients(1), 200),
    (Arrivals::Clients(64), 10_000),
    (Arrivals::Clients(256), 10_000),
    (Arrivals::Reservations(64), 2_500),
    (Arrivals::Rate(1_000), 300),
    (Arrivals::Rate(5_000), 1_500),
];

pub async fn compare(run: &mut Run, baseline: &Path, is_zone: bool) -> Result<Table> {
    let zone = is_zone.then(|| Zone::start(&run.directory("zone"), ZONE_ROUND_TRIP, ZONE_FSYNC));
    let zone = zone.transpose()?;
    let hosts = (zone.as_ref()).map_or_else(Host::three_local, |it| it.hosts.clone());
    let mut table = Table::new(&[
        if is_zone { "`zone`" } else { "`loopback`" },
        "CPU per claim",
        "Baseline's",
        "Ratio",
        "Claims",
        "Baseline's",
        "Median",
        "Baseline's",
        "Packets per claim",
        "Baseline's",
    ]);
    for (arrivals, count) in CASES {
        let mut clusters = [
            Cluster::start(&std::env::current_exe()?, &hosts, &run.directory("current")).await?,
            Cluster::start(baseline, &hosts, &run.directory("baseline")).await?,
        ];
        let mut samples = [Samples::default(), Samples::default()];
        let mut packets = [0, 0];
        for cluster in &mut clusters {
            cluster.claim(arrivals, run.all(count, 1)).await?;
        }
        let before = [clusters[0].cpu_time()?, clusters[1].cpu_time()?];
        for round in 0..run.plan.rounds {
            for build in [round % 2, 1 - round % 2] {
                let packets_before = proc::packets()?;
                let turn = clusters[build].claim(arrivals, run.all(count, 1)).await?;
                packets[build] += proc::packets()? - packets_before;
                samples[build].add(turn);
            }
        }
        let cpu_per_claim = |build: usize| {
            let used = clusters[build].cpu_time()? - before[build];
            anyhow::Ok(used / samples[build].count() as u32)
        };
        let cpu = [cpu_per_claim(0)?, cpu_per_claim(1)?];
        let mut row = vec![match arrivals {
            Arrivals::Clients(clients) => format!("{clients} waiting clients"),
            Arrivals::Reservations(clients) => format!("{clients} clients that reserve"),
            Arrivals::Rate(rate) => format!("{} offered", format::rate(rate as f64)),
        }];
        row.extend(cpu.map(format::duration));
        row.push(format!("{:.2}", cpu[0].div_duration_f64(cpu[1])));
        row.extend(samples.iter().filter_map(Samples::rate).map(format::rate));
        row.extend(
            samples
                .iter()
                .filter_map(Samples::median)
                .map(format::duration),
        );
        row.extend([0, 1].map(|build| {
            let per_claim = packets[build] as f64 / samples[build].count() as f64;
            if is_zone {
                "-".into()
            } else {
                format!("{per_claim:.2}")
            }
        }));
        table.rows.push(row);
    }
    Ok(table)
}

struct Cluster {
    observer: Worker,
    voters: Vec<Worker>,
}

impl Cluster {
    async fn start(program: &Path, hosts: &[Host; 3], directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let addresses = hosts.iter().zip(ports::free_udp::<3>()?);
        let addresses: Vec<_> = addresses
            .map(|(host, port)| format!("{}:{port}", host.ip))
            .collect();
        let (mut voters, mut ticket) = (Vec::new(), String::new());
        for (name, host) in VOTERS.into_iter().zip(hosts) {
            let data = directory.join(name).display().to_string();
            let args = [
                &[voter::SUBCOMMAND.into(), name.into(), data],
                &addresses[..],
            ]
            .concat();
            let process;
            (process, ticket) =
                Worker::start_program(host, name, program, &args, directory).await?;
            voters.push(process);
        }
        let (host, args) = (Host::local(), [voter::OBSERVER_SUBCOMMAND.into(), ticket]);
        let started = Worker::start_program(&host, "observer", program, &args, directory).await;
        let (mut observer, _) =
            started.context("is the baseline a build of today's benches/peers?")?;
        for node in voters.iter_mut().chain([&mut observer]) {
            node.request("ready").await?;
        }
        Ok(Self { observer, voters })
    }

    async fn claim(&mut self, arrivals: Arrivals, load: Load) -> Result<Samples> {
        let request = match arrivals {
            Arrivals::Clients(clients) => {
                format!("claim cells {}", Load { clients, ..load }.to_words())
            }
            Arrivals::Reservations(clients) => {
                let store = Store::Reserved(Duration::from_secs(3_600));
                format!("claim {store} {}", Load { clients, ..load }.to_words())
            }
            Arrivals::Rate(rate) => format!("offer {rate} {}", load.to_words()),
        };
        Samples::from_line(&self.observer.request(&request).await?)
    }

    fn cpu_time(&self) -> Result<Duration> {
        let nodes = self.voters.iter().chain([&self.observer]);
        proc::total_cpu_time(&nodes.map(Worker::id).collect::<Vec<_>>())
    }
}
