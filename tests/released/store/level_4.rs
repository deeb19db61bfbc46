//! What release 0.2.0 was the first to store: a program's own types under default settings, with the
//! names of their fields, and the names of a map's types.
//!
//! No type name is pinned, so the path of this module is part of each group ID. `.ci/release` gives
//! it the path that it has in the tests.

use futures::TryStreamExt;
use raft_once::{MapKey, Network, Once, OnceConfig, OnceMap};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::level_3::LONG_TTL;

/// The key under which the `*.json` files of a release record the results of [`read`].
pub const KEY: &str = "values of level 4";

#[derive(Clone, Serialize, Deserialize)]
struct Host(String);

#[derive(Clone, Serialize, Deserialize)]
struct Placement {
    host: Host,
    role: Role,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    digest: Vec<u8>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Role {
    Primary,
    Replica { lag: u32 },
}

/// Only bincode tells `Some(None)` from `None`, so 0.2.0 stored such a value without names.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Limits {
    min: u32,
    max: u32,
    note: Option<Option<String>>,
}

#[derive(Clone, Serialize)]
struct Shard(u16);

impl MapKey for Shard {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.0.encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        u16::decode(bytes).map(Self)
    }
}

struct Handles {
    host: Once<Host>,
    /// Shares the store ID of `host` on purpose.
    role: Once<Role>,
    placement: Once<Placement>,
    limits: Once<Limits>,
    tenants: OnceMap<String, Placement>,
    shards: OnceMap<Shard, Host>,
    receipts: OnceMap<String, Placement>,
}

impl Handles {
    fn open(network: &Network) -> Self {
        let beside_host = OnceConfig::new().beside(std::any::type_name::<Host>());
        Self {
            host: Once::writer(network, "own/host"),
            role: Once::writer_with_config(network, "own/host", beside_host),
            placement: Once::writer(network, "own/placement"),
            limits: Once::writer(network, "own/limits"),
            tenants: OnceMap::writer(network, "own/tenants"),
            shards: OnceMap::writer(network, "own/shards"),
            receipts: OnceMap::expiring(network, "own/receipts", LONG_TTL),
        }
    }
}

pub async fn write(network: &Network) {
    let handles = Handles::open(network);
    let host = Host("web-1".into());
    let primary = Placement {
        host: host.clone(),
        role: Role::Primary,
        zone: None,
        digest: vec![0, 127, 255],
    };
    let replica = Placement {
        role: Role::Replica { lag: 300 },
        zone: Some("Zürich".into()),
        ..primary.clone()
    };
    let limits = Limits {
        min: 1,
        max: 100,
        note: Some(None),
    };

    assert!(handles.host.write(host.clone()).await.is_ok());
    assert!(handles.role.write(replica.role.clone()).await.is_ok());
    assert!(handles.placement.write(primary.clone()).await.is_ok());
    assert!(handles.limits.write(limits).await.is_ok());

    assert!(handles.shards.write(Shard(300), host).await.is_ok());
    for (key, value) in [("a", primary), ("b", replica)] {
        assert!(
            handles
                .tenants
                .write(key.into(), value.clone())
                .await
                .is_ok()
        );
        assert!(handles.receipts.write(key.into(), value).await.is_ok());
    }
}

/// Reads what [`write`] stored.
pub async fn read(network: &Network) -> Value {
    let handles = Handles::open(network);
    let limits = handles.limits.read_linearizable().await.expect("a read");
    json!({
        "host": handles.host.read_linearizable().await.expect("a read"),
        "role": handles.role.read_linearizable().await.expect("a read"),
        "placement": handles.placement.read_linearizable().await.expect("a read"),
        // JSON would hide the difference between `Some(None)` and `None`.
        "limits": format!("{limits:?}"),
        "tenants": handles.tenants.iter().try_collect::<Vec<_>>().await.expect("a map"),
        "shards": handles.shards.iter().try_collect::<Vec<_>>().await.expect("a map"),
        "receipt": handles.receipts.get("b").await.expect("a read"),
    })
}
