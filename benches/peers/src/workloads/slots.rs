//! The throughput, memory, disk space and restart time of a map with many slots.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use super::many::restart;
use crate::format;
use crate::ours::VOTERS;
use crate::proc;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::systems::raft_once::RaftOnce;

/// Returns the mean resident size of the voters, in bytes.
fn memory(ours: &RaftOnce) -> Result<f64> {
    let all = ours.ids().into_iter().map(proc::resident);
    Ok(all.sum::<Result<u64>>()? as f64 / VOTERS.len() as f64)
}

/// Returns the total length of the files under a directory.
fn on_disk(directory: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        bytes += if entry.file_type()?.is_dir() {
            on_disk(&entry.path())?
        } else {
            entry.metadata()?.len()
        };
    }
    Ok(bytes)
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let (count, clients) = (run.plan.many_slots, run.plan.clients);
    let directory = run.directory("raft-once");
    let mut ours = RaftOnce::start(directory.clone()).await?;
    let empty = memory(&ours)?;
    let began = Instant::now();
    ours.fill("fill-slots", 0, count, clients).await?;
    let filled = began.elapsed();
    tokio::time::sleep(run.plan.settle).await;
    let full = memory(&ours)?;
    let disk = on_disk(&directory.join(VOTERS[0]))?;
    let (_, serving) = restart(&mut ours, &format!("knows-slot {}", count - 1)).await?;
    ours.stop().await;

    let row = |what: &str, value: String| vec![what.to_string(), value];
    let mut table = Table::new(&["", "Measured"]);
    table.rows = vec![
        row(
            "Slots decided",
            format::rate(count as f64 / filled.as_secs_f64()),
        ),
        row("Memory of a voter, empty", format::bytes(empty)),
        row("Memory of a voter, filled", format::bytes(full)),
        row(
            "Disk of a voter, per slot",
            format::bytes(disk as f64 / count as f64),
        ),
        row(
            "Restart after SIGKILL, until the first read",
            format::duration(serving),
        ),
    ];
    Ok(vec![Section {
        title: "Many slots of one map".into(),
        text: format!(
            "The three voters decide {} slots of a `OnceMap`, with {clients} claims in flight \
               in each. Disk is the length of all files, including the Raft log.",
            format::count(count as usize),
        ),
        tables: vec![table],
        ..Section::default()
    }])
}
