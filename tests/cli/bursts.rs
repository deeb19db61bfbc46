//! Many processes that start in the same second, as from each host's crontab.

use crate::support::once::Cluster;
use crate::support::once::ended;

#[apply(test_case!)]
fn burst_of_runs_all_succeed_and_one_executes() {
    let cluster = Cluster::start();
    let burst: Vec<_> = (0..100)
        .map(|_| cluster.lab.start_line("run burst -- echo x >> out"))
        .collect();
    for process in burst {
        ended(process).expect(0);
    }
    assert_eq!(cluster.lab.lines("out").len(), 1);
}
