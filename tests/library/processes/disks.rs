//! Data directories that are locked, unwritable, another voter's, lost, rolled back, restored from
//! a backup or reused.

use std::path::Path;
use std::time::Duration;

use raft_once::backup::{self, BackupError};
use raft_once::{Network, NetworkBuilder, NetworkError, Once, OnceMap};

use crate::support::ports::free_addr;
use crate::support::process::{Cluster, Node, SECRET, Spec};
use crate::support::wait::{finish, until, until_async};

/// Returns a builder for the only voter of a cluster, with this data directory.
fn solo(addr: &str, dir: &Path) -> NetworkBuilder {
    Network::builder("solo")
        .voters([("a", addr)])
        .name("a")
        .data_dir(dir)
}

async fn refused(builder: NetworkBuilder) -> NetworkError {
    match finish("an error", builder.start()).await {
        Ok(network) => panic!("{network:?} started"),
        Err(error) => error,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_in_use_by_another_process_is_refused_until_it_exits() {
    let dir = tempfile::tempdir().unwrap();
    let other = Node::spawn(&Spec {
        network: "solo".into(),
        voters: vec![("a".into(), free_addr())],
        voter: Some("a".into()),
        dir: Some(dir.path().into()),
        ..Spec::default()
    });
    other.ready();
    assert_eq!(
        other.call_until_confirmed(&["write", "cell", "theirs"])[0],
        "ok"
    );

    let error = refused(solo("127.0.0.1:0", dir.path())).await;
    let text = error.to_string();
    assert!(
        matches!(&error, NetworkError::DataDirInUse { dir: reported } if reported == dir.path()),
        "{error:?}"
    );
    assert!(text.contains(dir.path().to_str().unwrap()), "{text}");
    assert!(text.contains("in use"), "{text}");
    // The refused start has not disturbed the other process.
    assert_eq!(
        other.call_until_confirmed(&["write", "other", "theirs"])[0],
        "ok"
    );

    // The lock is released even if its process is killed.
    other.kill();
    let network = solo("127.0.0.1:0", dir.path()).start().await.unwrap();
    for cell in ["cell", "other"] {
        let cell = Once::<String>::reader(&network, cell);
        let value = finish("the value", cell.await_value()).await.unwrap();
        assert_eq!(value, "theirs");
    }
    network.shutdown().await;
}

/// A killed restore leaves such a directory, from which a sole voter would bootstrap an empty
/// cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_without_an_identity_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let network = solo("127.0.0.1:0", dir.path()).start().await.unwrap();
    network.shutdown().await;
    std::fs::remove_file(dir.path().join("identity")).unwrap();
    for _ in 0..2 {
        let error = refused(solo("127.0.0.1:0", dir.path())).await.to_string();
        assert!(error.contains("restore"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_that_another_node_of_this_process_uses_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let first = solo("127.0.0.1:0", dir.path()).start().await.unwrap();
    let cell = Once::<u64>::writer(&first, "cell");
    cell.write(1).await.unwrap();
    // This start tries twice, so it also shows that a refusal leaves the lock in place.
    let error = refused(solo("127.0.0.1:0", dir.path())).await;
    assert!(
        matches!(error, NetworkError::DataDirInUse { .. }),
        "{error:?}"
    );
    assert!(Once::<u64>::writer(&first, "other").write(2).await.is_ok());
    first.shutdown().await;
    let second = solo("127.0.0.1:0", dir.path()).start().await.unwrap();
    let cell = Once::<u64>::reader(&second, "other");
    assert_eq!(finish("the value", cell.await_value()).await, Ok(2));
    second.shutdown().await;
}

#[tokio::test]
async fn unwritable_directory_is_refused_and_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a-file");
    std::fs::write(&file, "not a directory").unwrap();
    // These paths are unwritable even for root.
    for bad in [file.join("below"), file.clone(), "/proc/raft-once".into()] {
        let error = refused(solo("127.0.0.1:0", &bad)).await;
        assert!(
            matches!(&error, NetworkError::DataDirUnwritable { dir, .. } if *dir == bad),
            "{error:?}"
        );
        let text = error.to_string();
        assert!(text.contains(bad.to_str().unwrap()), "{text}");
        assert!(text.contains("check who owns it"), "{text}");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "not a directory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_another_voter_or_cluster_is_refused_and_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let network = solo("127.0.0.1:0", dir.path()).start().await.unwrap();
    Once::<u64>::writer(&network, "cell")
        .write(42)
        .await
        .unwrap();
    network.shutdown().await;

    let other_voter = Network::builder("solo")
        .voters([("b", "127.0.0.1:0")])
        .name("b");
    let other_network = Network::builder("duo")
        .voters([("a", "127.0.0.1:0")])
        .name("a");
    for (builder, names) in [
        (other_voter, ["\"b\"", "\"a\""]),
        (other_network, ["\"duo\"", "\"solo\""]),
    ] {
        let error = refused(builder.data_dir(dir.path())).await;
        assert!(
            matches!(error, NetworkError::DataDirOfAnother { .. }),
            "{error:?}"
        );
        let text = error.to_string();
        for name in names {
            assert!(text.contains(name), "{name} is not in: {text}");
        }
        assert!(
            text.contains("give each voter its own data directory"),
            "{text}"
        );
        assert!(text.contains(dir.path().to_str().unwrap()), "{text}");
    }

    let network = solo("127.0.0.1:0", dir.path()).start().await.unwrap();
    let cell = Once::<u64>::reader(&network, "cell");
    assert_eq!(finish("the value", cell.await_value()).await, Ok(42));
    network.shutdown().await;
}

/// The membership is stored in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_list_at_a_restart_does_not_change_the_membership() {
    let dir = tempfile::tempdir().unwrap();
    let network = solo("127.0.0.1:0", dir.path()).start().await.unwrap();
    let cell = Once::<u64>::writer(&network, "cell");
    cell.write(42).await.unwrap();
    network.shutdown().await;

    let longer = solo("127.0.0.1:0", dir.path()).voters([
        ("a", free_addr()),
        ("b", free_addr()),
        ("c", free_addr()),
    ]);
    let network = longer.secret(SECRET).start().await.unwrap();
    // The voter is still a quorum by itself.
    let other = Once::<u64>::writer(&network, "other");
    finish("a write", other.write(1)).await.unwrap();
    let cell = Once::<u64>::reader(&network, "cell");
    assert_eq!(finish("the value", cell.await_value()).await, Ok(42));
    network.shutdown().await;
}

/// Waits until `node` reports `voter` as disconnected for this reason, and expects a remedy.
fn expect_refusal(node: &Node, voter: &str, reason: &str) {
    let mut error = String::new();
    until(
        format!("{} reports for {voter}: {reason:?}", node.name),
        || {
            let (is_connected, text) = node.status().voters[voter].clone();
            error = text;
            !is_connected && error.contains(reason)
        },
    );
    let remedy = ["once members replace", "keep its data directory"];
    assert!(
        remedy.iter().any(|phrase| error.contains(phrase)),
        "{} reports no remedy for {voter}: {error}",
        node.name
    );
}

/// Asserts that the node can neither write nor read linearizably.
fn assert_excluded(node: &Node) {
    let status = node.status();
    assert!(!status.is_connected, "{status:?}");

    for call in [&["write", "cell", "forged"][..], &["linear", "new"]] {
        let reply = node.call(call);
        let is_refused = reply[0] == "error" && reply[1].starts_with("the voters reject this node");
        assert!(is_refused || reply[0] == "offline", "{reply:?}");
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (entry, to) = (entry.as_ref().unwrap(), to);
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn voter_with_an_empty_disk_is_excluded_until_its_data_is_back() {
    let mut cluster = Cluster::new("wiped");
    cluster.spec.write_timeout_ms = Some(2_000);
    cluster.start_all([0, 1, 2]);
    assert_eq!(cluster.node(0).claim("cell", "kept")[0], "won");
    assert_eq!(cluster.node(2).linear("cell"), ["some", "kept"]);
    cluster.kill(2);
    let (dir, aside) = (
        cluster.data_dir(2),
        cluster.data_dir(2).with_extension("old"),
    );
    std::fs::rename(&dir, &aside).unwrap();
    cluster.start(2);

    let mut waiting_for = String::new();
    until("c reports what it waits for", || {
        waiting_for = cluster.node(2).status().waiting_for;
        waiting_for.contains("was bootstrapped with a, b, and")
    });
    assert!(
        waiting_for.contains("put back its original disk or run `once members replace c`"),
        "{waiting_for}"
    );
    assert_excluded(cluster.node(2));

    // The others continue, and still refuse it after a restart.
    assert_eq!(cluster.node(1).claim("next", "on")[0], "won");
    cluster.end(0);
    cluster.start(0);
    cluster.node(0).linked_to(&["b"]);
    for at in [0, 1] {
        expect_refusal(cluster.node(at), "c", "its data directory is empty");
        assert_eq!(cluster.node(at).linear("cell"), ["some", "kept"]);
        assert_eq!(cluster.node(at).linear("next"), ["some", "on"]);
    }

    cluster.end(2);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&aside, &dir).unwrap();
    cluster.start_all([2, 0, 1]);
    // With `a` killed, a quorum needs its vote.
    cluster.kill(0);
    assert_eq!(cluster.node(2).claim("last", "with c")[0], "won");
    assert_eq!(cluster.node(2).linear("next"), ["some", "on"]);
}

#[test]
fn stale_copy_of_a_disk_is_refused_and_the_others_continue() {
    let mut cluster = Cluster::new("restored");
    cluster.spec.write_timeout_ms = Some(2_000);
    cluster.start_all([0, 1, 2]);
    assert_eq!(cluster.node(0).claim("cell", "kept")[0], "won");
    assert_eq!(cluster.node(2).linear("cell"), ["some", "kept"]);
    cluster.end(2);
    let (dir, copy) = (
        cluster.data_dir(2),
        cluster.data_dir(2).with_extension("copy"),
    );
    copy_dir(&dir, &copy);
    cluster.start_all([2, 0, 1]);
    // Without b, each claim must be on this disk before it is won.
    cluster.end(1);
    for cell in ["one", "two", "three"] {
        assert_eq!(cluster.node(2).claim(cell, "later")[0], "won");
    }
    // The others learn this disk's position at the latest when they connect.
    cluster.kill(2);
    cluster.start_all([2, 0, 1]);
    cluster.kill(2);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&copy, &dir).unwrap();
    cluster.start(2);

    let reason = "is an old copy";
    expect_refusal(cluster.node(2), "a", reason);
    expect_refusal(cluster.node(2), "b", reason);
    assert_excluded(cluster.node(2));
    // The others continue, and still refuse it after a restart.
    assert_eq!(cluster.node(1).claim("next", "on")[0], "won");
    cluster.end(0);
    cluster.start(0);
    cluster.node(0).linked_to(&["b"]);
    for at in [0, 1] {
        expect_refusal(cluster.node(at), "c", reason);
        assert_eq!(cluster.node(at).linear("three"), ["some", "later"]);
        assert_eq!(cluster.node(at).linear("next"), ["some", "on"]);
    }
}

#[test]
fn cloned_voter_is_refused_and_the_original_continues() {
    let mut cluster = Cluster::new("cloned");
    cluster.spec.write_timeout_ms = Some(2_000);
    cluster.start_all([0, 1, 2]);
    assert_eq!(cluster.node(2).claim("cell", "kept")[0], "won");
    cluster.end(2);
    let copy = cluster.data_dir(2).with_extension("copy");
    copy_dir(&cluster.data_dir(2), &copy);
    cluster.start_all([2, 0, 1]);
    let clone = Node::spawn(&Spec {
        voter: Some("c".into()),
        dir: Some(copy),
        bind: Some("127.0.0.1:0".into()),
        ..cluster.spec.clone()
    });
    clone.ready();
    // A peer may first notice either that the original still runs or that its disk is ahead.
    expect_refusal(&clone, "a", "copy");
    expect_refusal(&clone, "b", "copy");
    assert_excluded(&clone);

    cluster.node(2).linked_to(&["a", "b"]);
    cluster.kill(0);
    assert_eq!(cluster.node(2).claim("next", "with c")[0], "won");
    assert_excluded(&clone);
}

#[test]
fn values_survive_a_graceful_shutdown_of_all_voters() {
    let mut cluster = Cluster::new("orderly");
    cluster.start_all([0, 1, 2]);
    let mut versions = Vec::new();
    for cell in 0..20 {
        let (cell, value) = (format!("cell-{cell}"), format!("value-{cell}"));
        let won = cluster.node(cell.len() % 3).claim(&cell, &value);
        assert_eq!(won[0], "won", "{cell}: {won:?}");
        versions.push((cell, value, won[1].clone()));
    }
    for at in [1, 0, 2] {
        cluster.end(at);
    }
    cluster.start_all([2, 1, 0]);
    for (cell, value, version) in &versions {
        for at in 0..3 {
            assert_eq!(cluster.node(at).linear(cell), ["some", value]);
            assert_eq!(cluster.node(at).call(&["decision", cell])[1], *version);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_restarts_immediately_on_the_same_port_and_disk_twenty_times() {
    let mut cluster = Cluster::new("again");
    let dir = cluster.data_dir(2);
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.node(0).ready();
    cluster.node(1).ready();
    let builder = Network::builder("again")
        .voters(cluster.spec.voters.clone())
        .name("c")
        .secret(SECRET)
        .data_dir(&dir)
        .write_timeout_ms(30_000);
    let mut held = Vec::new();
    for round in 0..20_u64 {
        let network = finish("the start", builder.clone().start()).await;
        let network = network.unwrap_or_else(|error| panic!("round {round}: {error}"));
        until_async(format!("c is connected in round {round}"), || {
            network.status().is_connected
        })
        .await;
        let cell = Once::<u64>::writer(&network, format!("cell-{round}"));
        let written = finish("a write", cell.write(round)).await;
        written.unwrap_or_else(|error| panic!("round {round}: {error}"));
        for before in 0..round {
            let cell = Once::<u64>::reader(&network, format!("cell-{before}"));
            assert_eq!(finish("an old value", cell.await_value()).await, Ok(before));
        }
        finish("the shutdown", network.shutdown()).await;
        // Handles are kept: they must not keep the port or the disk.
        held.push((network, cell));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_restores_to_a_new_cluster_with_the_same_values() {
    let dir = tempfile::tempdir().unwrap();
    let [data, restored] = ["data", "restored"].map(|name| dir.path().join(name));
    let network = solo("127.0.0.1:0", &data).start().await.unwrap();
    let write = async |cell: &str| {
        let cell = Once::<String>::writer(&network, cell);
        finish("a write", cell.write("a value".into()))
            .await
            .unwrap();
    };
    write("before").await;
    let write_only = std::fs::File::create(data.with_extension("backup")).unwrap();
    let error = backup::save(&network, &write_only).await.unwrap_err();
    assert!(error.to_string().contains("for reading too"), "{error}");
    assert_eq!(write_only.metadata().unwrap().len(), 0);
    let file = tempfile::tempfile().unwrap();
    let saved = finish("a backup", backup::save(&network, &file))
        .await
        .unwrap();
    assert_eq!((&*saved.network, saved.decided), ("solo", 1));
    write("after").await;
    network.shutdown().await;
    // The backup of a stopped voter has every write.
    let stopped = tempfile::tempfile().unwrap();
    let all = backup::save_stopped(&data, &stopped).await.unwrap();
    assert_eq!(all.decided, 2);

    assert_eq!(backup::check(&file).await.unwrap(), saved);
    let refused = backup::restore(&file, &data, "a").await.unwrap_err();
    assert!(matches!(refused, BackupError::DataDir(_)), "{refused}");
    assert_eq!(backup::restore(&file, &restored, "a").await.unwrap(), saved);
    let network = solo("127.0.0.1:0", &restored).start().await.unwrap();
    let read = async |cell: &str| {
        let cell = Once::<String>::reader(&network, cell);
        finish("a read", cell.read_linearizable()).await.unwrap()
    };
    assert_eq!(read("before").await.as_deref(), Some("a value"));
    assert_eq!(read("after").await, None);
    network.shutdown().await;

    file.set_len(file.metadata().unwrap().len() - 1).unwrap();
    let nowhere = dir.path().join("nowhere");
    let refused = backup::restore(&file, &nowhere, "a").await.unwrap_err();
    assert!(matches!(refused, BackupError::Damaged(_)), "{refused}");
    assert!(!nowhere.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_entries_keep_their_deadlines() {
    let dir = tempfile::tempdir().unwrap();
    let [data, restored] = ["data", "restored"].map(|name| dir.path().join(name));
    let open = |network: &Network, ttl| OnceMap::<u64, u64>::expiring(network, "keys", ttl);
    let network = solo("127.0.0.1:0", &data).start().await.unwrap();
    for seconds in [2, 3_600] {
        let map = open(&network, Duration::from_secs(seconds));
        finish("a write", map.write(seconds, 1)).await.unwrap();
    }
    let file = tempfile::tempfile().unwrap();
    let saving = backup::save(&network, &file);
    finish("a backup", saving).await.unwrap();
    network.shutdown().await;

    backup::restore(&file, &restored, "a").await.unwrap();
    let network = solo("127.0.0.1:0", &restored).start().await.unwrap();
    let map = open(&network, Duration::MAX);
    let swept = async {
        while map.len().await != Ok(1) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    finish("the earlier entry is removed", swept).await;
    assert_eq!(map.get(&3_600).await, Ok(Some(1)));
    assert!(map.claim(2, 2).await.unwrap().is_won());
    network.shutdown().await;
}
