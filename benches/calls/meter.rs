//! The CPU time of this process, of the commands that it has run and of its servers. The ticks of
//! `/proc/PID/stat` last as long as dozens of claims, so this reads the scheduler's counters.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use rustix::time::{ClockId, clock_gettime};

/// The nodes are quiet once they have used less than a tenth of such an interval.
const QUIET_INTERVAL: Duration = Duration::from_millis(5);
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Meter {
    processes: RefCell<Vec<u32>>,
}

impl Meter {
    /// Counts a child process while it runs. One that has been reaped counts by itself.
    pub fn include(&self, process: u32) {
        self.processes.borrow_mut().push(process);
    }

    /// Runs `work`, and returns the CPU time that all processes used meanwhile.
    pub async fn cpu_time_of(&self, work: impl Future<Output = Result<()>>) -> Result<Duration> {
        // The reads of `/proc` are outside the interval that counts for this process.
        let threads_before = self.threads();
        let before = own_cpu_time() + reaped_cpu_time()?;
        work.await?;
        let own = own_cpu_time() + reaped_cpu_time()? - before;

        let others = self.threads().into_iter().map(|(thread, after)| {
            after.saturating_sub(threads_before.get(&thread).copied().unwrap_or_default())
        });
        Ok(own + others.sum::<Duration>())
    }

    /// Returns the CPU time of each thread of the included processes.
    fn threads(&self) -> BTreeMap<PathBuf, Duration> {
        let processes = self.processes.borrow();
        let threads = processes
            .iter()
            .filter_map(|process| std::fs::read_dir(format!("/proc/{process}/task")).ok())
            .flatten();

        let times = threads.filter_map(|thread| {
            let path = thread.ok()?.path().join("schedstat");
            let text = std::fs::read_to_string(&path).ok()?;
            let nanos = text.split(' ').next()?.parse().ok()?;
            Some((path, Duration::from_nanos(nanos)))
        });
        times.collect()
    }
}

/// Waits until the nodes in this process have done what earlier calls left to the background.
pub async fn until_quiet() {
    let start = Instant::now();
    while start.elapsed() < QUIET_TIMEOUT {
        let before = own_cpu_time();
        tokio::time::sleep(QUIET_INTERVAL).await;
        if own_cpu_time() - before < QUIET_INTERVAL / 10 {
            return;
        }
    }
}

fn own_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(time).expect("CPU time is not negative")
}

fn reaped_cpu_time() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Ok(Duration::from_micros(micros.try_into()?))
}
