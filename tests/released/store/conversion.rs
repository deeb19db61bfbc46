//! Stores a voter that was killed while it converted its state from plain to compact rows.
//!
//! A restored backup consists of plain rows, as does the state of an upgraded voter.

use std::fs;
use std::path::Path;

use futures::TryStreamExt;
use raft_once::{Network, OnceMap, Ticket};
use serde_json::{Map, Value, json};

use super::lab::{Lab, until};

/// The key under which `conversion.json` records the result of [`read`].
pub const KEY: &str = "entries";

/// Every tenth entry is large, so that the conversion takes six steps of 4 MiB.
const ENTRIES: u32 = 240;
const LARGE_VALUE_BYTES: usize = 1_000_000;

/// The voter is killed after replacing `state.head` this often. A test in `engine/storage/state`
/// checks that the recorded state has rows of both layouts.
const SYNCS_BEFORE_KILL: usize = 5;

fn map(network: &Network) -> OnceMap<u32, String> {
    OnceMap::writer(network, "converted")
}

/// Large values repeat one letter, so that the archive is small.
fn value(key: u32) -> String {
    let padding = if key.is_multiple_of(10) {
        LARGE_VALUE_BYTES
    } else {
        key as usize
    };
    format!("{key}{}", "x".repeat(padding))
}

/// Returns the key, length and hash of each entry.
pub async fn read(network: &Network) -> Value {
    let entries = map(network).iter().map_ok(|(key, value)| {
        let hash = blake3::hash(value.as_bytes()).to_hex();
        json!([key, value.len(), &hash[..8]])
    });
    let entries: Vec<Value> = entries.try_collect().await.expect("a map");
    entries.into()
}

#[tokio::main]
async fn write(ticket: Ticket) -> Value {
    let network = Network::join(ticket).await.expect("a node");
    for key in 0..ENTRIES {
        assert!(map(&network).write(key, value(key)).await.is_ok());
    }
    let entries = read(&network).await;
    network.shutdown().await;
    entries
}

pub fn store(mut lab: Lab, once: &Path, archive: &Path) -> Map<String, Value> {
    lab.make_secret(once);
    lab.serve(0, once, "");
    lab.answers(once);
    let entries = write(lab.lines("ticket")[0].parse().expect("a ticket"));
    lab.once(once, "backup backup").expect(0);
    lab.stop(0);
    fs::remove_dir_all(lab.path("data-a")).expect("our directory");
    lab.once(once, "restore backup --data-dir data-a").expect(0);

    let head_path = lab.path("data-a/state.head");
    let read_head = || fs::read(&head_path).expect("the state's head");
    let mut head = read_head();
    lab.serve(0, once, "");
    for _ in 0..SYNCS_BEFORE_KILL {
        head = until("an fsync", || Some(read_head()).filter(|new| *new != head));
    }
    lab.kill(0);
    lab.pack(archive, &["data-a", "secret"]);
    Map::from_iter([(KEY.into(), entries)])
}
