//! A map with very many slots: how fast they are decided, what they cost, and what a restart takes.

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

/// Of a voter, on average, in bytes.
fn memory(ours: &RaftOnce) -> Result<f64> {
    let all = ours.ids().into_iter().map(proc::resident);
    Ok(all.sum::<Result<u64>>()? as f64 / VOTERS.len() as f64)
}

/// What the files of a folder take on the disk, in bytes.
fn on_disk(folder: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder)? {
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
    let folder = run.folder("raft-once");
    let mut ours = RaftOnce::start(folder.clone()).await?;
    let empty = memory(&ours)?;
    let began = Instant::now();
    ours.fill("fill-slots", 0, count, clients).await?;
    let filled = began.elapsed();
    tokio::time::sleep(run.plan.settle).await;
    let full = memory(&ours)?;
    let disk = on_disk(&folder.join(VOTERS[0]))?;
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
        row("Memory of a voter, with them", format::bytes(full)),
        row(
            "Disk of a voter, of each slot",
            format::bytes(disk as f64 / count as f64),
        ),
        row(
            "A voter killed and started: until it has answered for a slot",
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
