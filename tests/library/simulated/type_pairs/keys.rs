//! Pairs of key types. 0.2.0 stored keys and recorded their types exactly as this release does.

use std::collections::BTreeSet;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use raft_once::testing::Cluster;
use raft_once::{MapKey, Network, OnceConfig, OnceError, OnceMap};
use uuid::Uuid;

use super::{Misreadings, advised_pin, assert_listed, config};

/// A key type that is not standard has no name to compare, and these decode a key of the old one.
const SAME_BYTES: Misreadings = &[("Id", &["i64"]), ("i64", &["Id"]), ("Name", &["Uuid"])];

/// A key type, which can name each tenant.
trait Key: MapKey + Send + Sync + 'static {
    fn of(tenant: u8) -> Self;
}

macro_rules! keys {
    ($($key:ty => $of:expr;)*) => {
        $(impl Key for $key {
            fn of(tenant: u8) -> Self {
                $of(tenant)
            }
        })*

        const KEYS: &[(&str, ClaimFn)] = &[$((stringify!($key), claim::<$key>)),*];
    };
}

keys! {
    u32 => u32::from;
    u64 => u64::from;
    i64 => i64::from;
    String => name;
    Vec<u8> => |tenant| name(tenant).into_bytes();
    (String, u8) => |tenant| ("eu".into(), tenant);
    Uuid => |tenant| Uuid::from_bytes([tenant; 16]);
    Id => |tenant| Id(u64::from(tenant));
    Name => |tenant| Name(name(tenant));
    Shard => |number| Shard { region: "eu".into(), number };
    Tenant => |tenant| if tenant == 1 { Tenant::First } else { Tenant::Second };
}

/// The first tenant's name is encoded in 16 bytes, and so is a valid `Uuid`.
fn name(tenant: u8) -> String {
    if tenant == 1 {
        "fourteen-bytes"
    } else {
        "acme"
    }
    .into()
}

macro_rules! newtype {
    ($name:ident($inner:ty)) => {
        struct $name($inner);

        impl MapKey for $name {
            fn encode(&self, bytes: &mut Vec<u8>) {
                self.0.encode(bytes);
            }

            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                MapKey::decode(bytes).map(Self)
            }
        }
    };
}
newtype!(Id(u64));
newtype!(Name(String));

struct Shard {
    region: String,
    number: u8,
}

impl MapKey for Shard {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.region.encode(bytes);
        self.number.encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let (region, number) = MapKey::decode(bytes)?;
        Some(Self { region, number })
    }
}

enum Tenant {
    First,
    Second,
}

impl MapKey for Tenant {
    fn encode(&self, bytes: &mut Vec<u8>) {
        matches!(self, Self::Second).encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        bool::decode(bytes).map(|is_second| if is_second { Self::Second } else { Self::First })
    }
}

type Claiming = LocalBoxFuture<'static, Result<bool, OnceError>>;
type ClaimFn = fn(&Network, &str, OnceConfig) -> Claiming;

/// Claims a shard for two tenants, and returns whether either claim has won.
fn claim<K: Key>(network: &Network, id: &str, config: OnceConfig) -> Claiming {
    let shards = OnceMap::<K, u32>::writer_with_config(network, id, config);
    async move {
        let mut has_won = false;
        for tenant in [1, 2] {
            has_won |= shards.claim(K::of(tenant), 7).await?.is_won();
        }
        Ok(has_won)
    }
    .boxed_local()
}

/// Returns the pairs in which a tenant gets a second shard.
async fn misread_pairs(pin: Option<&str>) -> BTreeSet<(&'static str, &'static str)> {
    let cluster = Cluster::start(1).await.unwrap();
    let network = cluster.voter(0);

    let mut misread = BTreeSet::new();
    for &(old, claim_old) in KEYS {
        for &(new, claim_new) in KEYS {
            let id = format!("{old} to {new}");
            assert_eq!(claim_old(network, &id, config(pin)).await, Ok(true));

            let mut result = claim_new(network, &id, config(pin)).await;
            if let Some(advised) = result.as_ref().err().and_then(advised_pin) {
                result = claim_new(network, &id, config(Some(&advised))).await;
            }

            // A newtype or struct opens the map of its contents, and the reverse.
            let wrappers = [["u64", "Id"], ["String", "Name"], ["(String, u8)", "Shard"]];
            let is_wrapper = wrappers
                .iter()
                .any(|it| [[old, new], [new, old]].contains(it));
            match result {
                Ok(true) => drop(misread.insert((old, new))),
                Ok(false) => {}
                Err(OnceError::TypeConflict(_)) if old != new && !is_wrapper => {}
                Err(error) => panic!("{id}: {error}"),
            }
        }
    }
    misread
}

#[tokio::test(start_paused = true)]
async fn changed_key_type_finds_the_same_keys_or_is_refused() {
    for pin in [None, Some("shards")] {
        assert_listed(
            &format!("{pin:?}"),
            &misread_pairs(pin).await,
            &[SAME_BYTES],
        );
    }
}
