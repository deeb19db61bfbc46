//! Reservations that are held when the voters are killed, which release 0.1.3 was the first to
//! store. A later build finds them only if it derives the same lease from a key, and the same
//! session from the ID of an HTTP client.

use std::time::{Duration, Instant};

use raft_once::{Network, Once, OnceMap, Reservation, Reserve};
use serde_json::Value;

use super::lab::Lab;
use super::level_2::http;

/// The key under which the `*.json` files of a release record the results of [`hold_over_http`].
pub const KEY: &str = "reservations";

/// The key for the fencing token of [`hold_in_library`].
pub const LIBRARY_KEY: &str = "token of the library's reservation";

/// A cell, a permanent key and an expiring key, each with the further parameters of its write.
const HTTP_KEYS: [(&str, &str); 3] = [
    ("/api/cells/reserved", ""),
    ("/api/maps/reserved-keys/k", ""),
    ("/api/expiring-maps/reserved-entries/k", "&ttl=1h"),
];

/// How long a reservation of the library outlasts its node, from the start of a Raft leader.
const LIBRARY_TTL: Duration = Duration::from_secs(15);

/// Reserves the keys as one HTTP client, or renews its reservations. Returns the fencing tokens.
pub fn hold_over_http(lab: &Lab) -> Value {
    let tokens = HTTP_KEYS.iter().map(|(path, _)| {
        let granted = http(lab, &format!("POST {path}/reserve?id=7&hold=1h"), b"");
        serde_json::from_slice::<Value>(&granted).expect("JSON")
    });
    tokens.collect()
}

fn library_cell(network: &Network) -> Once<u64> {
    Once::writer(network, "reserved by the library")
}

/// Reserves a cell, after waiting for an earlier holder's lease to expire.
pub async fn hold_in_library(network: &Network) -> Reservation<u64> {
    match library_cell(network).reserve().await.expect("a quorum") {
        Reserve::Granted(reservation) => reservation,
        Reserve::Decided(value) => panic!("the cell has the value {value}"),
    }
}

/// Checks that the stored reservations exclude another caller, and that the HTTP client can renew
/// and commit its own. No voter was running before `started_at`.
#[allow(dead_code, reason = "only later builds call it")]
pub async fn check(lab: &Lab, network: &Network, tokens: &Value, started_at: Instant) {
    let second = library_cell(network).try_reserve().await;
    let is_held = second.expect("a quorum").is_none();
    assert!(is_held || started_at.elapsed() >= LIBRARY_TTL);

    let cell = Once::<String>::writer(network, "reserved");
    let maps = [
        OnceMap::<String, String>::writer(network, "reserved-keys"),
        OnceMap::expiring(network, "reserved-entries", Duration::from_secs(3600)),
    ];
    let try_reserve_all = async || {
        let [keys, entries] = &maps;
        let cell = cell.try_reserve().await;
        let key = keys.try_reserve("k".into()).await;
        let entry = entries.try_reserve("k".into()).await;
        [cell, key, entry].map(|reserved| reserved.expect("a quorum"))
    };
    for reserved in try_reserve_all().await {
        assert!(reserved.is_none(), "{reserved:?}");
    }
    assert_eq!(hold_over_http(lab), *tokens);
    for (path, more) in HTTP_KEYS {
        let winner = http(lab, &format!("PUT {path}?id=7{more}"), b"done");
        assert_eq!(winner, b"done");
    }
    for reserved in try_reserve_all().await {
        let is_done = matches!(&reserved, Some(Reserve::Decided(value)) if value == "done");
        assert!(is_done, "{reserved:?}");
    }
}
