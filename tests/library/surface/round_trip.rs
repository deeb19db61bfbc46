//! A write stores the value that was proposed, or it is refused.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::ops::Not;

use raft_once::{EncodeError, Encoding, Error, Network, Once, OnceConfig, OnceMap};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

trait Value: Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<T: Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static> Value for T {}

async fn network() -> Network {
    Network::new("round trip").await.unwrap()
}

/// Writes `value` to a new cell, and returns what the cell then holds or why it refused the value.
async fn store<T: Value>(network: &Network, value: T) -> Result<T, String> {
    store_in(network, value, Encoding::Auto).await
}

async fn store_in<T: Value>(network: &Network, value: T, encoding: Encoding) -> Result<T, String> {
    let config = OnceConfig::new().encoding(encoding);
    let cell = Once::<T>::writer_with_config(network, format!("{value:?}"), config);
    match cell.write(value).await {
        Ok(_) => Ok(cell.read().unwrap()),
        Err(Error::Encoding(_, EncodeError::Unreadable(reason))) => {
            assert!(cell.read_linearizable().await.unwrap().is_none());
            Err(reason)
        }
        Err(error) => panic!("{error}"),
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Role {
    #[serde(skip)]
    #[expect(dead_code, reason = "it only shifts the other variants")]
    Unknown,
    Guest,
    Admin,
}

#[tokio::test]
async fn variant_after_a_skipped_variant_survives_on_every_write_path() {
    let network = network().await;
    assert_eq!(store(&network, Role::Guest).await, Ok(Role::Guest));

    let cells = ["claim", "init", "exclusive"].map(|id| Once::<Role>::writer(&network, id));
    let init = async || Role::Guest;
    let _ = cells[0].claim(Role::Guest).await.unwrap();
    cells[1].get_or_init(init).await.unwrap();
    cells[2].get_or_init_exclusive(init).await.unwrap();
    assert!(cells.iter().all(|cell| cell.read() == Some(Role::Guest)));

    let map = OnceMap::<u8, Role>::writer(&network, "roles");
    map.write(0, Role::Guest).await.unwrap();
    let _ = map.claim(1, Role::Guest).await.unwrap();
    map.get_or_init(2, init).await.unwrap();
    map.get_or_init_exclusive(3, init).await.unwrap();
    for key in 0..4 {
        assert_eq!(map.get(&key).await, Ok(Some(Role::Guest)));
    }
    network.shutdown().await;
}

#[tokio::test]
async fn omitted_field_survives_even_if_its_misreading_encodes_the_same() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Account {
        #[serde(default, skip_serializing_if = "Not::not")]
        admin: bool,
        quota: Option<u32>,
    }
    let network = network().await;
    let account = |admin| Account {
        admin,
        quota: Some(0),
    };
    assert_eq!(store(&network, account(false)).await, Ok(account(false)));
    assert_eq!(store(&network, account(true)).await, Ok(account(true)));
    network.shutdown().await;
}

#[tokio::test]
async fn other_disagreements_about_positions_and_types_survive_or_are_refused() {
    /// The alias puts `Guest` at its written index in the list of names that serde reports.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Aliased {
        #[serde(skip)]
        #[expect(dead_code, reason = "it only shifts the other variants")]
        Unknown,
        #[serde(alias = "Anonymous")]
        Guest,
        Admin,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum WriteOnly {
        #[serde(skip_deserializing)]
        Legacy,
        Current,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct OneWay {
        #[serde(skip_serializing)]
        password: u8,
        #[serde(skip_deserializing)]
        uses: u8,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(from = "Reversed")]
    struct Range {
        min: u8,
        max: u8,
    }
    #[derive(Deserialize)]
    struct Reversed {
        max: u8,
        min: u8,
    }
    impl From<Reversed> for Range {
        fn from(Reversed { min, max }: Reversed) -> Self {
            Self { min, max }
        }
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Count(#[serde(deserialize_with = "from_signed")] u64);
    fn from_signed<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        i64::deserialize(from).map(i64::unsigned_abs)
    }

    let network = network().await;
    assert_eq!(store(&network, Aliased::Guest).await, Ok(Aliased::Guest));
    store(&network, WriteOnly::Legacy).await.unwrap_err();
    assert_eq!(store(&network, Count(4)).await, Ok(Count(4)));
    let one_way = OneWay {
        password: 1,
        uses: 2,
    };
    store(&network, one_way).await.unwrap_err();
    // Read by position, the list would have the same elements in another order.
    let ranges = vec![Range { min: 1, max: 2 }, Range { min: 2, max: 1 }];
    assert_eq!(store(&network, ranges.clone()).await, Ok(ranges));
    let roles: HashMap<_, _> = (0..20).map(|user| (user, Role::Guest)).collect();
    assert_eq!(store(&network, roles.clone()).await, Ok(roles));
    network.shutdown().await;
}

#[tokio::test]
async fn hash_containers_nan_and_skipped_fields_are_stored() {
    #[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
    #[serde(rename_all(serialize = "snake_case"))]
    enum Tier {
        #[serde(alias = "Basic")]
        FreeTrial(u16),
        Paid {
            seats: u32,
        },
        #[serde(skip)]
        #[expect(dead_code, reason = "a skipped variant is harmless at the end")]
        Unknown,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Cached {
        #[serde(skip)]
        cache: u8,
        #[serde(alias = "hosts")]
        peers: HashMap<String, HashSet<SocketAddr>>,
    }
    let network = network().await;
    let tiers = (0..20).flat_map(|n| [Tier::FreeTrial(n), Tier::Paid { seats: n.into() }]);
    let tiers: HashSet<_> = tiers.collect();
    let stored = store_in(&network, tiers.clone(), Encoding::Bincode).await;
    assert_eq!(stored, Ok(tiers));

    let addrs: HashSet<_> = (0..20).map(|port| ([127, 0, 0, 1], port).into()).collect();
    let peers: HashMap<_, _> = (0..20).map(|n| (n.to_string(), addrs.clone())).collect();
    let cached = |cache| Cached {
        cache,
        peers: peers.clone(),
    };
    assert_eq!(store(&network, cached(7)).await, Ok(cached(0)));

    let floats: HashMap<u8, _> = (0..20).map(|n| (n, (f32::NAN, -f64::NAN))).collect();
    let floats = store(&network, floats).await.unwrap();
    assert!(floats[&3].0.is_nan() && floats[&3].1.is_nan());
    network.shutdown().await;
}

#[tokio::test]
async fn types_that_normalize_when_deserialized_are_stored() {
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    enum Feature {
        Legacy,
        Search,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(from = "Raw")]
    struct User {
        email: String,
        nickname: Option<String>,
        age: u16,
        features: Vec<Feature>,
    }
    #[derive(Deserialize)]
    struct Raw {
        email: String,
        nickname: Option<String>,
        age: u64,
        features: BTreeSet<Feature>,
    }
    impl From<Raw> for User {
        fn from(raw: Raw) -> Self {
            Self {
                email: raw.email.to_lowercase(),
                nickname: raw.nickname.filter(|name| !name.is_empty()),
                age: raw.age.min(150) as u16,
                features: raw.features.iter().map(|_| Feature::Search).collect(),
            }
        }
    }
    let network = network().await;
    let written = User {
        email: "Ada@Example.com".into(),
        nickname: Some(String::new()),
        age: 999,
        features: vec![Feature::Legacy, Feature::Legacy],
    };
    let normalized = User {
        email: "ada@example.com".into(),
        nickname: None,
        age: 150,
        features: vec![Feature::Search],
    };
    let config = OnceConfig::new().encoding(Encoding::SelfDescribing);
    let named = Once::<User>::writer_with_config(&network, "named", config);
    named.write(written.clone()).await.unwrap();
    assert_eq!(named.get_ref(), Some(&normalized));
    assert_eq!(store(&network, written).await, Ok(normalized));
    network.shutdown().await;
}
