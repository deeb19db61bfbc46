//! A healthy cluster logs only its start and leader changes. At `debug`, every proposal can be
//! traced.

use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::process::{Cluster, Node, SECRET};
use crate::support::wait::until;
use raft_once::{Network, Once};

fn assert_quiet(name: &str, log: &str) {
    // On a slow machine, the voters may need more than a second to connect, which they log.
    let bootstrap_wait = "not serving yet: every voter must be reachable to bootstrap";
    let stop = "this node is stopping reason=\"the node was shut down\"";
    let start = "a new cluster has started";
    let expected = [bootstrap_wait, start, stop, "slow fsync", "new Raft leader"];
    let is_expected = |line: &&str| expected.iter().any(|text| line.contains(text));
    let unexpected: Vec<_> = log.lines().filter(|line| !is_expected(line)).collect();
    // This includes the output of dependencies, because an operator reads one log.
    assert!(
        unexpected.is_empty(),
        "{name} logs although it is healthy:\n{log}"
    );
}

#[test]
fn healthy_cluster_logs_nothing_at_info() {
    let mut cluster = Cluster::new("quiet");
    cluster.spec.log = Some("info".into());
    cluster.spec.write_timeout_ms = Some(30_000);
    cluster.start_all([0, 1, 2]);
    let observer = cluster.observer();
    let use_all_nodes = |cluster: &Cluster, observer: &Node, round: usize| {
        for (at, node) in cluster.up().chain([observer]).enumerate() {
            let cell = format!("cell-{round}-{at}");
            assert_eq!(node.call(&["claim", &cell, "value"])[0], "won");
            assert_eq!(node.call(&["write", &cell, "ignored"])[0], "ok");
        }
        for node in cluster.up().chain([observer]) {
            for at in 0..4 {
                let cell = format!("cell-{round}-{at}");
                assert_eq!(node.call(&["wait", &cell]), ["some", "value"]);
                assert_eq!(node.linear(&cell), ["some", "value"]);
            }
        }
    };
    use_all_nodes(&cluster, &observer, 0);
    // A graceful restart of one voter logs no warning either.
    let log = cluster.end(1);
    assert_quiet("a voter that was shut down", &log);
    cluster.start_all([0, 1, 2]);
    observer.linked_to(&["a", "b", "c"]);
    use_all_nodes(&cluster, &observer, 1);

    assert_quiet("the observer", &observer.end());
    for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
        assert_quiet(name, &cluster.end(at));
    }
}

/// Its files stay open, so the voter seems healthy until it creates a new one.
#[test]
fn voter_logs_that_its_data_directory_was_deleted() {
    let mut cluster = Cluster::new("deleted");
    cluster.start_all([0, 1, 2]);
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    let expected = "the data directory was deleted or moved";
    until("the voter logs the error", || {
        cluster.node(0).log().contains(expected)
    });
}

#[test]
fn voter_logs_that_its_state_or_its_log_was_deleted() {
    let mut cluster = Cluster::new("partly-deleted");
    cluster.start_all([0, 1, 2]);
    std::fs::remove_file(cluster.data_dir(0).join("state.pages")).unwrap();
    for segment in cluster.data_dir(1).join("log").read_dir().unwrap() {
        std::fs::remove_file(segment.unwrap().path()).unwrap();
    }

    let expected = "the data directory was deleted or moved";
    until("both voters log the error", || {
        cluster.node(0).log().contains(expected) && cluster.node(1).log().contains(expected)
    });
    assert!(!cluster.node(2).log().contains(expected));
}

/// Returns the log of a program that exits, or drops its `Network`, without a shutdown.
fn logged_when_dropped(before_the_runtime: bool) -> String {
    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(move || writer.clone());
    tracing::subscriber::with_default(subscriber.finish(), || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let network = runtime.block_on(async {
            let network = Network::new("dropped").await.unwrap();
            let cell = Once::<u64>::writer(&network, "cell");
            cell.write(7).await.unwrap();
            network
        });
        if before_the_runtime {
            let addr = network.local_addr();
            drop(network);
            // All tasks of the node end, and its socket with them.
            runtime.block_on(async {
                while std::net::UdpSocket::bind(addr).is_err() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            });
        }
    });
    let log = log.0.lock().unwrap();
    String::from_utf8_lossy(&log).into_owned()
}

#[test]
fn network_that_is_dropped_logs_nothing() {
    for before_the_runtime in [true, false] {
        assert_quiet(
            "a dropped network",
            &logged_when_dropped(before_the_runtime),
        );
    }
}

/// Returns the value of a field in a log line.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let at = line.find(&format!("{name}="))? + name.len() + 1;
    line[at..].split_whitespace().next()
}

#[test]
fn proposal_can_be_traced_through_all_nodes_at_debug() {
    let mut cluster = Cluster::new("followed");
    cluster.spec.log = Some("raft_once=debug".into());
    cluster.spec.write_timeout_ms = Some(30_000);
    cluster.start_all([0, 1, 2]);
    let observer = cluster.observer();
    for cell in ["first", "second"] {
        assert_eq!(observer.call(&["claim", cell, "hunter2"])[0], "won");
    }
    let group = observer.call(&["group", "second"])[0][..8].to_string();
    for node in cluster.up() {
        assert_eq!(node.call(&["wait", "second"]), ["some", "hunter2"]);
    }
    let of_group = |log: &str, event: &str| -> Vec<String> {
        let lines = log.lines().filter(|line| line.contains(event));
        let lines = lines.filter(|line| field(line, "group") == Some(&*group));
        lines.map(str::to_string).collect()
    };
    let client = observer.log();
    let proposed = of_group(&client, "proposed");
    assert_eq!(proposed.len(), 1, "{proposed:?} in:\n{client}");
    // The line has the proposal's ID, which every other node logs too.
    let ids: Vec<&str> = proposed[0]
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| word.len() >= 8 && word.bytes().all(|b| b.is_ascii_hexdigit()))
        .filter(|word| *word != group)
        .collect();
    assert!(!ids.is_empty(), "no proposal id in: {}", proposed[0]);
    let same = |line: &String| ids.iter().any(|id| line.contains(id));

    let voters: Vec<String> = cluster.up().map(Node::log).collect();
    let requested: Vec<String> = voters
        .iter()
        .flat_map(|log| of_group(log, "asked to commit"))
        .collect();
    assert!(
        requested.iter().any(same),
        "{ids:?} is not in: {requested:?}"
    );
    let committed = of_group(&client, "committed");
    assert!(
        committed.iter().any(same),
        "{ids:?} is not in: {committed:?}"
    );
    let version = field(&committed[0], "version")
        .expect("a version")
        .to_string();
    for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
        let mut applied = Vec::new();
        until(
            format!("{name} logs that it applied version {version}"),
            || {
                applied = of_group(&cluster.node(at).log(), "applied");
                applied
                    .iter()
                    .any(|line| field(line, "version") == Some(&*version))
            },
        );
        assert!(
            applied.iter().any(same),
            "{name}: {ids:?} is not in: {applied:?}"
        );
    }
    for log in voters.iter().chain([&client]) {
        assert!(!log.contains("hunter2"), "a value is in the log");
        assert!(!log.contains(SECRET), "the secret is in the log");
    }
}
