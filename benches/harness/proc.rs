//! Process metrics from `/proc`.

use std::time::Duration;

use anyhow::{Context, Result};

use super::samples::Samples;

/// Returns the resident set size in bytes.
pub fn resident(id: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.context("a process without VmRSS")?;
    let kib = kib.trim().trim_end_matches(" kB").trim();
    Ok(kib.parse::<u64>()? * 1024)
}

/// Returns how many bytes the block device that holds `path` has received, from all processes.
///
/// A process's own `write_bytes` does not measure the disk: Linux adds a whole folio, of up to
/// 64 KiB, whenever any part of it becomes dirty.
#[cfg(unix)]
pub fn device_written_bytes(path: &std::path::Path) -> Result<u64> {
    const SECTOR_BYTES: u64 = 512;

    let device = rustix::fs::stat(path)?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"))
        .with_context(|| format!("{} is not on a block device", path.display()))?;

    // The sectors written are the seventh field.
    let sectors = stat.split_whitespace().nth(6).context("truncated stat")?;
    Ok(sectors.parse::<u64>()? * SECTOR_BYTES)
}

/// Returns the CPU time of all threads of a process.
pub fn cpu_time(id: u32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
    // The command, in parentheses, may have spaces in it.
    let rest = stat.rsplit_once(") ").context("malformed stat")?.1;
    let fields: Vec<&str> = rest.split(' ').collect();
    // utime and stime are fields 14 and 15 in proc(5), and `rest` begins with field 3.
    let ticks = |n: usize| -> Result<u64> {
        let field = fields.get(n).context("truncated stat")?;
        Ok(field.parse()?)
    };
    // Linux reports these in ticks of 10 ms, whatever the kernel's own tick rate.
    Ok(Duration::from_millis(10 * (ticks(11)? + ticks(12)?)))
}

/// Returns the sum of the processes' CPU times.
pub fn total_cpu_time(ids: &[u32]) -> Result<Duration> {
    ids.iter().map(|id| cpu_time(*id)).sum()
}

/// Runs a measurement, and attaches the CPU time that these processes used meanwhile.
pub async fn metered(
    ids: &[u32],
    measurement: impl Future<Output = Result<Samples>>,
) -> Result<Samples> {
    let before = total_cpu_time(ids)?;
    let samples = measurement.await?;
    Ok(samples.with_cpu_time(total_cpu_time(ids)?.saturating_sub(before)))
}

/// Returns the number of packets that loopback has carried in this network namespace.
pub fn packets() -> Result<u64> {
    let all = std::fs::read_to_string("/proc/self/net/dev")?;
    let line = all.lines().find_map(|line| line.trim().strip_prefix("lo:"));
    let received = line.context("no loopback")?.split_whitespace().nth(1);
    Ok(received.context("malformed net/dev")?.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_of_this_process_are_readable() {
        let me = std::process::id();
        assert!(resident(me).expect("its memory") > 100_000);
        let before = cpu_time(me).expect("its time");
        let start = std::time::Instant::now();
        while start.elapsed() < Duration::from_millis(100) {}
        assert!(cpu_time(me).expect("its time") > before);
        assert!(resident(u32::MAX).is_err());
    }
}
