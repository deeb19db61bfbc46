//! Corruption on a voter's disk is reported before a request runs into it.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde_json::Value;

use crate::support::once::Cluster;
use crate::support::wait::until;

const MARKER: &str = "a value that nothing reads";

/// Changes a byte of each copy of `MARKER` in a file, and returns whether there was one.
fn corrupt_marker(path: &Path) -> bool {
    let bytes = fs::read(path).unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    let windows = bytes.windows(MARKER.len()).enumerate();
    let found = windows.filter(|(_, window)| *window == MARKER.as_bytes());
    let corrupt = |(offset, _)| file.write_all_at(b"A", offset as u64).unwrap();
    found.map(corrupt).count() > 0
}

fn write_marker(cluster: &Cluster) {
    // Large enough for pages of its own, which a voter does not read when it starts.
    let padding = "x".repeat(20_000);
    let value = format!("{padding}{MARKER}{padding}");
    let written = cluster.lab.start(["cell", "marked", &value]);
    crate::support::once::ended(written).expect(0);
}

/// Returns a cluster in which the stored state of each of these voters has a corrupt page.
fn cluster_with_corrupt_voters(names: &[&str]) -> Cluster {
    let cluster = Cluster::start();
    write_marker(&cluster);
    for name in names {
        let pages = cluster.lab.path(&format!("data-{name}/state.pages"));
        let head = cluster.lab.path(&format!("data-{name}/state.head"));
        until("the value is in a snapshot", || {
            std::thread::sleep(std::time::Duration::from_millis(300));
            let modified = |path| fs::metadata(path).unwrap().modified().unwrap();
            // If the first snapshot preceded the cluster's feature level, the rows migrate a second
            // after the next one. They are copied from the cache, which would undo the corruption.
            let is_settled = modified(&head)
                .elapsed()
                .is_ok_and(|age| age.as_secs() >= 4);
            is_settled && modified(&head) >= modified(&pages) && corrupt_marker(&pages)
        });
    }
    cluster
}

fn status(cluster: &Cluster) -> Value {
    serde_json::from_str(&cluster.lab.once("status --json").out).unwrap_or_default()
}

#[apply(test_case!)]
fn voter_finds_corruption_by_itself_and_keeps_running() {
    let cluster = cluster_with_corrupt_voters(&["b"]);
    until(
        "b reports it, and the others have verified their state",
        || {
            std::thread::sleep(std::time::Duration::from_secs(1));
            let status = status(&cluster);
            [0, 1, 2].map(|at| status["voters"][at]["stateCorrupt"].as_bool())
                == [false, true, false].map(Some)
        },
    );
    let report = cluster.lab.once("status").expect(1);
    assert!(report.contains("replace this voter"), "{report}");
    assert!(report.contains("b has a corrupt state"), "{report}");
    assert!(cluster.has_logged(1, "once members replace"));
    cluster.lab.once("run a -- true").expect(0);
}

#[apply(test_case!)]
fn backup_names_a_corrupt_voter_and_uses_another() {
    let mut cluster = cluster_with_corrupt_voters(&["a", "b"]);
    // The command picks a voter at random.
    let saved = until("a corrupt voter is tried first", || {
        let saved = cluster.lab.once("backup backup");
        assert_eq!(saved.code, Some(0), "{saved:?}");
        saved.err.contains("corrupt").then_some(saved)
    });
    assert!(saved.err.contains("replace this voter"), "{saved:?}");
    for node in cluster.nodes.iter_mut().flatten() {
        assert_eq!(node.try_wait().unwrap(), None);
    }
    cluster
        .lab
        .once("restore backup --data-dir restored --voter a")
        .expect(0);
}

#[apply(test_case!)]
fn truncated_log_tail_is_reported() {
    let mut cluster = Cluster::start();
    cluster.kill(0);
    let segment = cluster.lab.path("data-a/log/00000001");
    let bytes = fs::read(&segment).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let file = OpenOptions::new().write(true).open(segment).unwrap();
    file.write_all_at(&[!bytes[end]], end as u64).unwrap();
    let saved = cluster.lab.once("backup backup --data-dir data-a");
    assert!(saved.err.contains("log is incomplete"), "{saved:?}");
    saved.expect(0);
    cluster.serve(0);
    until("the warning", || {
        cluster.has_logged(0, "dropping an incomplete write")
    });
}
