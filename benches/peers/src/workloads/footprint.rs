//! The memory and disk space of a server as its cluster fills.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::sync::Mutex;

use crate::footprint::{Footprint, mean};
use crate::format;
use crate::load::Load;
use crate::ours::Store;
use crate::plan::{Plan, VALUE_BYTES};
use crate::report::quantity::Quantity;
use crate::report::section::{Headline, Section, Table};
use crate::run::Run;
use crate::systems::etcd::Etcd;
use crate::systems::hiqlite::Hiqlite;
use crate::systems::raft_once::{Client, RaftOnce};

/// The maps skip larger sizes, unless there is no other, to keep the run short.
const MAP_ENTRIES_MAX: u64 = 100_000;
const FILL_TIMEOUT: Duration = Duration::from_secs(2 * 3_600);

/// The servers of one cluster at each size, beginning with 0.
#[derive(Default)]
struct Series(Vec<(u64, Vec<Footprint>)>);

impl Series {
    fn mean(&self, size: u64, metric: fn(&Footprint) -> u64) -> Option<f64> {
        let (_, servers) = self.0.iter().find(|(at, _)| *at == size)?;
        Some(mean(servers, metric))
    }

    fn memory(&self, size: u64) -> Quantity {
        Quantity::bytes(self.mean(size, |server| server.resident_bytes))
    }

    fn state_per_key(&self, size: u64) -> Quantity {
        let state = self.mean(size, |server| server.state_bytes);
        Quantity::bytes(state.filter(|_| size > 0).map(|bytes| bytes / size as f64))
    }
}

enum Cluster {
    Ours(RaftOnce, Store),
    Etcd(Etcd),
    Hiqlite(Hiqlite),
}

impl Cluster {
    /// Fills the cluster to each size, and measures it after the same idle time. `turn` lets one
    /// cluster fill while the others are idle.
    async fn grow(mut self, plan: &Plan, sizes: &[u64], turn: &Mutex<()>) -> Result<Series> {
        let (mut series, mut filled) = (Series::default(), 0);
        for &size in [0].iter().chain(sizes) {
            if size > filled {
                let _turn = turn.lock().await;
                let load = Load {
                    first: filled,
                    count: size - filled,
                    within: FILL_TIMEOUT,
                    clients: plan.clients,
                    value_bytes: VALUE_BYTES,
                };
                let samples = match &mut self {
                    Self::Ours(ours, store) => {
                        ours.claim_in(*store, Client::Observer, load).await?
                    }
                    Self::Etcd(etcd) => etcd.claim(true, load).await?,
                    Self::Hiqlite(hiqlite) => hiqlite.claim(true, load).await?,
                };
                ensure!(samples.count() as u64 == load.count, "too slow to fill");
                filled = size;
            }
            tokio::time::sleep(plan.settle).await;
            let servers = match &self {
                Self::Ours(ours, _) => ours.footprints()?,
                Self::Etcd(etcd) => etcd.footprints()?,
                Self::Hiqlite(hiqlite) => hiqlite.footprints()?,
            };
            series.0.push((size, servers));
        }
        if let Self::Ours(ours, _) = self {
            ours.stop().await;
        }
        Ok(series)
    }
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let directories =
        ["cells", "strings", "integers", "etcd", "hiqlite"].map(|name| run.directory(name));
    let [cells, strings, integers, etcd, hiqlite] = directories;
    let start = async |directory: PathBuf, store| {
        anyhow::Ok(Cluster::Ours(RaftOnce::start(directory).await?, store))
    };
    // One at a time, because a free port is not reserved.
    let cells = start(cells, Store::Cells).await?;
    let strings = start(strings, Store::StringMap).await?;
    let integers = start(integers, Store::IntegerMap).await?;
    let etcd = match &run.available.etcd {
        Some(program) => Some(Cluster::Etcd(Etcd::start(program, etcd).await?)),
        None => None,
    };
    let hiqlite = if run.available.hiqlite {
        Some(Cluster::Hiqlite(Hiqlite::start(hiqlite).await?))
    } else {
        None
    };

    let (plan, turn) = (&run.plan, Mutex::new(()));
    let map_sizes = plan.sizes.partition_point(|size| *size <= MAP_ENTRIES_MAX);
    let map_sizes = &plan.sizes[..map_sizes.max(1)];
    let grow_peer = async |peer: Option<Cluster>| match peer {
        Some(peer) => peer.grow(plan, &plan.sizes, &turn).await,
        None => Ok(Series::default()),
    };
    let (cells, strings, integers, etcd, hiqlite) = tokio::try_join!(
        cells.grow(plan, &plan.sizes, &turn),
        strings.grow(plan, map_sizes, &turn),
        integers.grow(plan, map_sizes, &turn),
        grow_peer(etcd),
        grow_peer(hiqlite),
    )?;

    let ours = [
        ("cell", &cells),
        ("map entry with etcd's keys", &strings),
        ("map entry with `u64` keys", &integers),
    ];
    Ok(vec![Section {
        title: "Memory and disk".into(),
        text: format!(
            "{} clients in another process fill a new cluster of each kind, with the keys `slot-0`, \
             `slot-1` and so on, cells named likewise, or ascending `u64` keys. Each metric is the \
             mean of the three servers, {} s after the last write. Memory is the resident set, \
             which includes the touched pages of etcd's memory-mapped database. hiqlite's clients \
             are in its leader.\n\n\
             State is the allocated size of the data directory, as `du` counts it, **without the \
             Raft log** (`log/`, etcd's `member/wal/` and hiqlite's `logs/`), which all preallocate \
             and truncate. hiqlite's includes its snapshot, which is a copy of the database. No \
             system is compacted or defragmented. The files' length also counts the holes in \
             sparse files.",
            plan.clients,
            plan.settle.as_secs(),
        ),
        tables: vec![table(&ours, &etcd, &hiqlite)],
        headlines: headlines(&ours, &etcd, &hiqlite, map_sizes[map_sizes.len() - 1]),
        ..Section::default()
    }])
}

fn headlines(
    ours: &[(&str, &Series); 3],
    etcd: &Series,
    hiqlite: &Series,
    disk_size: u64,
) -> Vec<Headline> {
    let (cell_kind, cells) = ours[0];
    let mut rows = Vec::new();

    let count = format::count(disk_size as usize);
    for &(kind, series) in ours {
        rows.push(Headline {
            what: format!("State on disk per {kind}, at {count}"),
            is_main: kind == cell_kind,
            ours: series.state_per_key(disk_size),
            etcd: etcd.state_per_key(disk_size),
            hiqlite: hiqlite.state_per_key(disk_size),
            ..Headline::default()
        });
    }

    for &(size, _) in &cells.0 {
        rows.push(Headline {
            what: match size {
                0 => "Memory per server, empty".into(),
                _ => format!("Memory per server, {} cells", format::count(size as usize)),
            },
            is_main: size == disk_size,
            ours: cells.memory(size),
            etcd: etcd.memory(size),
            hiqlite: hiqlite.memory(size),
            ..Headline::default()
        });
    }
    rows
}

fn table(ours: &[(&str, &Series); 3], etcd: &Series, hiqlite: &Series) -> Table {
    let mut table = Table::new(&[
        "Keys",
        "Each is",
        "Memory",
        "To etcd's",
        "State per key",
        "To etcd's",
        "State",
        "Files' length",
        "Log",
    ]);
    for &(size, _) in &ours[0].1.0 {
        for (kind, series) in ours
            .iter()
            .chain(&[("key in etcd", etcd), ("row in hiqlite", hiqlite)])
        {
            if series.0.iter().all(|(at, _)| *at != size) {
                continue;
            }
            let bytes =
                |metric: fn(&Footprint) -> u64| Quantity::bytes(series.mean(size, metric)).shown();
            let (memory, state) = (series.memory(size), series.state_per_key(size));
            table.rows.push(vec![
                format::count(size as usize),
                format!("a {kind}"),
                memory.shown(),
                memory.ratio_to(&etcd.memory(size)),
                state.shown(),
                state.ratio_to(&etcd.state_per_key(size)),
                bytes(|server| server.state_bytes),
                bytes(|server| server.state_length_bytes),
                bytes(|server| server.log_bytes),
            ]);
        }
    }
    table
}
