//! What release 0.1.2 was the first to store: expiring maps, self-describing values, tickets as
//! values, a task whose TTL has changed, and a webhook URL in a file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::TryStreamExt;
use raft_once::{Encoding, Network, Once, OnceConfig, OnceMap, Ticket};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::lab::Lab;
use super::level_2::http;

/// The key under which the `*.json` files of a release record the results of [`read`].
pub const KEY: &str = "level 3";

/// The key for the results of [`read_values`].
pub const VALUES_KEY: &str = "values of level 3";

/// Outlasts every build that will open the data.
pub const LONG_TTL: Duration = Duration::from_secs(20_000 * 24 * 3600);

/// Outlasts the recording, so the entry is stored, but has passed when a later build opens it.
const SHORT_TTL: Duration = Duration::from_secs(300);

/// Stores what works with and without a cluster.
pub fn write(lab: &Lab, once: &Path) {
    lab.once(once, "-n ttl run changed --ttl 10000d -- true")
        .expect(0);
    let manifest = "{apiVersion: konductor.io/v1, kind: Once, \
                    metadata: {name: changed, namespace: ttl}, spec: {ttl: 480000h}}";
    lab.write("ttl.yaml", manifest);
    lab.once(once, "apply -f ttl.yaml").expect(0);
}

/// Stores what needs a cluster. No worker serves the namespace `hooks`.
pub fn write_in_cluster(lab: &Lab, once: &Path) {
    http(lab, "PUT /api/expiring-maps/by-http/a?ttl=20000d", b"seen");
    let job = json!({
        "schedule": "2999-01-01T09:00:00", "type": "AT_MOST_ONCE", "command": ["true"],
        "onFailure": {"api": {"file": "webhook"}},
    });
    lab.write("hooked.json", &job.to_string());
    lab.once(once, "-n hooks jobs apply -f hooked.json")
        .expect(0);
}

/// Reads what [`write`] and [`write_in_cluster`] stored.
pub fn read(lab: &Lab, once: &Path) -> Value {
    let mut found = json!({"task": lab.json(once, "-n ttl get changed -o json")});
    if !lab.voters.is_empty() {
        let entry = http(lab, "GET /api/expiring-maps/by-http/a", b"");
        found["entry"] = entry.escape_ascii().to_string().into();
        found["job"] = lab.json(once, "-n hooks jobs get hooked --json");
    }
    found
}

/// A user's type that bincode cannot carry.
#[derive(Clone, Serialize, Deserialize)]
struct Settings {
    shards: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    #[serde(flatten)]
    flags: BTreeMap<String, bool>,
}

struct Handles {
    chosen_encoding: Once<Settings>,
    automatic_encoding: Once<Value>,
    /// Its identity depends on the type name of `Ticket`.
    tickets: OnceMap<u8, Ticket>,
    responses: OnceMap<String, u64>,
}

impl Handles {
    fn open(network: &Network) -> Self {
        let config = OnceConfig::new().type_name("Settings");
        let config = config.encoding(Encoding::SelfDescribing);
        Self {
            chosen_encoding: Once::writer_with_config(network, "settings", config),
            automatic_encoding: Once::writer(network, "document"),
            tickets: OnceMap::writer(network, "tickets"),
            responses: responses(network, LONG_TTL),
        }
    }
}

fn responses(network: &Network, ttl: Duration) -> OnceMap<String, u64> {
    OnceMap::expiring(network, "responses", ttl)
}

pub async fn write_values(network: &Network, ticket: Ticket) {
    let handles = Handles::open(network);
    let settings = Settings {
        shards: 16,
        region: None,
        flags: BTreeMap::from([("beta".into(), true)]),
    };
    let written = handles.chosen_encoding.write(settings).await;
    assert!(written.is_ok());
    let document = json!({"list": [1, -2, 0.5, null], "text": "Zoë"});
    let written = handles.automatic_encoding.write(document).await;
    written.expect("a write");
    assert!(handles.tickets.write(1, ticket).await.is_ok());

    for (key, value, ttl, wins) in [
        ("kept", 1, LONG_TTL, true),
        ("kept", 2, Duration::ZERO, false),
        ("replaced", 3, Duration::ZERO, true),
        ("replaced", 4, LONG_TTL, true),
        ("removed", 5, Duration::ZERO, true),
        ("overdue", 6, SHORT_TTL, true),
    ] {
        let map = responses(network, ttl);
        let claim = map.claim(key.into(), value).await.expect("a claim");
        assert_eq!(claim.is_won(), wins, "{key}");
        // A TTL starts at the upper bound of the cluster's time, so even zero takes a moment.
        while wins && ttl.is_zero() {
            let entry = map.get(&key.to_string()).await.expect("a read");
            if entry.is_none() {
                break;
            }
        }
    }
}

/// Reads what [`write_values`] stored, except for the entry that expires in the meantime.
pub async fn read_values(network: &Network) -> Value {
    let handles = Handles::open(network);
    let mut responses = BTreeMap::new();
    for key in ["kept", "replaced", "removed"] {
        let entry = handles.responses.get(&key.to_string()).await;
        responses.insert(key, entry.expect("a read"));
    }
    let tickets = handles.tickets.iter().try_collect::<Vec<_>>().await;
    json!({
        "chosen encoding": handles.chosen_encoding.read_linearizable().await.expect("a read"),
        "automatic encoding": handles.automatic_encoding.read_linearizable().await.expect("a read"),
        "tickets": tickets.expect("a map"),
        "responses": responses,
    })
}

/// Returns whether the entry that the release stored with a short TTL has expired.
#[allow(dead_code, reason = "only later builds call it")]
pub async fn has_overdue_entry_expired(network: &Network) -> bool {
    let map = responses(network, LONG_TTL);
    let entry = map.get(&"overdue".to_string()).await;
    entry.expect("a read").is_none()
}
