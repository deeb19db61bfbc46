//! Reads without a quorum. Only the voter in this process is still running.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::cells;
use crate::bench::Bench;
use crate::inputs::value_of;
use crate::row::Via::Command;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn run(b: &Bench) -> Result<()> {
    let names = cells::fill(b).await?;
    for server in b.servers.ids() {
        let server = Pid::from_raw(server.try_into()?).context("no process ID")?;
        kill_process(server, Signal::KILL)?;
    }
    while b.voter.has_quorum() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let read = async || {
        let name = b.inputs.pick(&names);
        ensure!(b.once(&format!("cell {name}")).await?.trim() == value_of(name));
        Ok(())
    };
    b.row(Command, "cell").time(read).await;
    Ok(())
}
