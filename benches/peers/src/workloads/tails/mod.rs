//! The slowest writes during background work and faults, in a large expiring map and beside etcd.
//!
//! `arrivals.rs` generates the load, `events.rs` has what happens meanwhile, and `large_map.rs`
//! fills raft-once's cluster.

mod arrivals;
mod etcd;
mod events;
mod large_map;

use anyhow::Result;

pub use events::NAMES as EVENTS;

use crate::format;
use crate::plan::VALUE_BYTES;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::systems::etcd::Etcd;
use crate::systems::{ETCD, ONCE};
use large_map::LargeMap;

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let plan = run.plan.tails.clone();
    let (mut tables, mut errors) = (Vec::new(), Vec::new());
    if let Some(program) = run.available.once.clone() {
        let directory = plan.keep.clone().unwrap_or_else(|| run.directory("tails"));
        let mut map = LargeMap::start(&program, &directory).await?;
        tables.push(map.fill(&plan).await?);
        tables.push(events::run(ONCE, &mut map, &directory, &plan).await?);
        tables.extend(map.restore_backup().await?);
    }
    if let Some(program) = run.available.etcd.clone() {
        let directory = run.directory("etcd");
        let mut etcd = Etcd::start(&program, directory.clone()).await?;
        match events::run(ETCD, &mut etcd, &directory, &plan).await {
            Ok(table) => tables.push(table),
            Err(error) => errors.push(format!("{ETCD}: {error:#}")),
        }
    }
    let text = format!(
        "One client starts {} writes a second over HTTP, at a follower that stays up, whether or \
         not earlier ones have completed. Keys are 36 random characters, and values have \
         {VALUE_BYTES} bytes. Latency counts from each write's due time, and includes failed \
         writes. {ONCE} writes to an expiring map that was filled first; the rates of the fill \
         are those of {} HTTP clients at the leader. {ETCD} starts empty, and its expiring keys \
         share one lease.",
        format::count(plan.writes_per_second as usize),
        large_map::CLIENTS,
    );
    let section = Section {
        title: "The slowest writes".into(),
        text,
        tables,
        errors,
        ..Section::default()
    };
    let has_results = !section.tables.is_empty() || !section.errors.is_empty();
    Ok(has_results.then_some(section).into_iter().collect())
}

/// Adds a row, and shows it immediately, because this workload can take an hour.
fn report(table: &mut Table, row: Vec<String>) {
    eprintln!("{}", row.join(" | "));
    table.rows.push(row);
}
