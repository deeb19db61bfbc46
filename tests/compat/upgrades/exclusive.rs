//! Replicas of the latest release and of this build exclude each other's initializers.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use raft_once::{Network, Once, Ticket};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::support::once::Build::{Current, Released};
use crate::support::once::{Cluster, KillOnDrop, released_program};

/// Longer than this build takes to release the leases of finished initializers.
const EXCLUDED_FOR: Duration = Duration::from_secs(3);

const TIMEOUT: Duration = Duration::from_secs(60);

/// The program `initializer.rs`, of the latest release.
struct OldReplica {
    process: KillOnDrop,
    lines: Receiver<String>,
}

impl OldReplica {
    fn call(cluster: &Cluster, cell: &str) -> Self {
        let mut process = Command::new(released_program("initializer"))
            .arg(cluster.lab.path("ticket"))
            .arg(cell)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let (tx, lines) = mpsc::channel();
        std::thread::spawn(move || stdout.lines().try_for_each(|line| tx.send(line.ok()?).ok()));
        let replica = Self {
            process: KillOnDrop(process),
            lines,
        };
        assert_eq!(replica.next_line(), "calling");
        replica
    }

    fn next_line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).unwrap()
    }

    fn finish_initializer(&mut self, value: &str) {
        writeln!(self.process.stdin.as_ref().unwrap(), "{value}").unwrap();
    }
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn initializers_of_both_builds_exclude_each_other() {
    let cluster = Cluster::of([Released, Released, Current]);
    let runtime = Runtime::new().unwrap();
    let ticket: Ticket = cluster.lab.lines("ticket").concat().parse().unwrap();
    let network = runtime.block_on(Network::join(ticket)).unwrap();
    let cell = |name: &str| Once::<String>::writer(&network, name);

    let mut old_replica = OldReplica::call(&cluster, "old first");
    assert_eq!(old_replica.next_line(), "running");
    runtime.block_on(async {
        let cell = cell("old first");
        let mut call = Box::pin(cell.get_or_init_exclusive(async || "new".into()));
        assert!(timeout(EXCLUDED_FOR, &mut call).await.is_err());
        old_replica.finish_initializer("old");
        assert_eq!(timeout(TIMEOUT, call).await.unwrap().unwrap(), "old");
    });

    for (name, result) in [("succeeds", Ok("new")), ("fails", Err("no bucket"))] {
        let (started_tx, started) = oneshot::channel();
        let (finish, finish_rx) = oneshot::channel();
        let (slow, quick) = (cell(name), cell(&format!("beside {name}")));
        runtime.spawn(async move {
            let init = async || {
                // This one finishes in the same session, whose end must wait for both.
                (quick.get_or_init_exclusive(async || String::new()).await).unwrap();
                started_tx.send(()).unwrap();
                finish_rx.await.unwrap();
                result.map(String::from)
            };
            slow.get_or_try_init_exclusive(init).await.map(drop)
        });
        started.blocking_recv().unwrap();
        let mut old_replica = OldReplica::call(&cluster, name);
        assert_eq!(old_replica.lines.recv_timeout(EXCLUDED_FOR).ok(), None);
        finish.send(()).unwrap();
        if result.is_err() {
            assert_eq!(old_replica.next_line(), "running");
            old_replica.finish_initializer("old");
        }
        assert_eq!(old_replica.next_line(), result.unwrap_or("old"));
    }
    runtime.block_on(network.shutdown());
}
