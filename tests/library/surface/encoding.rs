//! Which encoding a value gets, and which values are refused.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::IpAddr;

use raft_once::{DecidedCells, EncodeError, Encoding, Error, Network, Once, OnceConfig, OnceMap};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;

use super::network;

trait Value: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<T> Value for T where
    T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

fn self_describing() -> OnceConfig {
    OnceConfig::new().encoding(Encoding::SelfDescribing)
}

/// Writes `value` in each encoding, and reads it through handles without a setting.
async fn assert_stored<T: Value>(network: &Network, value: T) {
    for config in [
        OnceConfig::new(),
        self_describing(),
        OnceConfig::new().encoding(Encoding::Bincode),
    ] {
        let id = format!("{value:?} {config:?}");
        let cell = Once::<T>::writer_with_config(network, &*id, config.clone());
        cell.write(value.clone()).await.expect(&id);
        assert_eq!(Once::<T>::reader(network, &*id).wait().await, Ok(&value));
        let map = OnceMap::<u8, T>::writer_with_config(network, &*id, config);
        map.write(1, value.clone()).await.unwrap();
        let read = OnceMap::<u8, T>::reader(network, &*id).get(&1).await;
        assert_eq!(read, Ok(Some(value.clone())));
    }
}

#[tokio::test]
async fn types_that_need_a_self_describing_format_are_stored() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Host {
        addr: IpAddr,
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<String>,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Internal {
        Unit,
        Peer { host: Host },
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "t", content = "c")]
    enum Adjacent {
        Pair(u8, Host),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Port {
        Number(u16),
        Name(String),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        primary: Host,
        #[serde(flatten)]
        rest: HashMap<String, Host>,
    }
    let network = network().await;
    let host = Host {
        addr: [10, 0, 0, 1].into(),
        name: None,
    };
    let json = json!({"port": 80, "ratio": 0.1, "debt": -3, "tags": ["a", null], "more": {}});
    assert_stored(&network, json.clone()).await;
    assert_stored(&network, "19.90".parse::<rust_decimal::Decimal>().unwrap()).await;
    assert_stored(&network, host.clone()).await;
    assert_stored(&network, vec![Port::Number(80), Port::Name("http".into())]).await;
    assert_stored(&network, Internal::Unit).await;
    assert_stored(&network, Adjacent::Pair(1, host.clone())).await;
    assert_stored(&network, Internal::Peer { host: host.clone() }).await;
    let rest = (0..20).map(|n| (n.to_string(), host.clone())).collect();
    assert_stored(
        &network,
        Flat {
            primary: host,
            rest,
        },
    )
    .await;
    // JSON could not carry these.
    let keyed = BTreeMap::from([((1, 'x'), f64::INFINITY)]);
    assert_stored(&network, (json, keyed, u128::MAX, i128::MIN)).await;
    network.shutdown().await;
}

/// Writes `value` to a new cell, and returns what is read back and the bytes that are stored.
async fn stored<T: Value>(value: T, config: OnceConfig) -> (T, Vec<u8>) {
    let network = network().await;
    let cell = Once::writer_with_config(&network, "cell", config);
    cell.write(value).await.unwrap();

    let decided = DecidedCells::new(&network, "cell").next().await;
    let bytes = decided.unwrap().unwrap().encoded_value(&network).await;
    let read = cell.read().unwrap();
    network.shutdown().await;
    (read, bytes.unwrap())
}

fn has_names(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0xff; 41])
}

#[tokio::test]
async fn bincode_is_used_only_under_a_standard_name_or_on_request() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Id {
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<u8>,
    }
    let id = || Id { id: Some(7) };
    let auto = OnceConfig::new;

    let standard = (300_u32, Some(None::<u8>), "é".to_string());
    let bytes = stored(standard, auto()).await.1;
    assert_eq!(bytes, [251, 44, 1, 1, 0, 2, 0xC3, 0xA9]);
    assert_eq!(stored(id(), auto().type_name("u8")).await.1, [1, 7]);
    let compact = auto().encoding(Encoding::Bincode);
    assert_eq!(stored(id(), compact).await.1, [1, 7]);

    assert!(has_names(&stored(id(), auto()).await.1));
    assert!(has_names(&stored(7_u8, auto().type_name("Id")).await.1));

    // The header has no room to count so many omitted fields.
    let sparse = vec![Id { id: None }; 1_000];
    assert_eq!(stored(sparse, auto()).await.1.len(), 1_052);
}

/// Asserts that the default refuses `value`, and that the encoding which it advises stores it.
async fn assert_needs_bincode<T: Value>(value: T, config: OnceConfig) {
    let network = network().await;
    let error = refusal(&network, value.clone(), config.clone()).await;
    assert!(error.to_string().contains("Encoding::Bincode"), "{error}");
    network.shutdown().await;

    let advised = config.encoding(Encoding::Bincode);
    assert_eq!(stored(value.clone(), advised).await.0, value);
}

#[tokio::test]
async fn value_that_only_bincode_can_hold_is_refused_with_that_advice() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Limits {
        min: u32,
        max: u32,
        note: Option<Option<String>>,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct OneSided<T> {
        user_id: T,
    }
    let limits = |note| Limits {
        min: 1,
        max: 100,
        note,
    };
    let auto = OnceConfig::new;

    assert_needs_bincode(limits(Some(None)), auto()).await;
    assert_needs_bincode(Some(()), auto().type_name("Flag")).await;
    assert_needs_bincode(limits(None), auto().value_bytes_max(20)).await;
    assert_needs_bincode(OneSided { user_id: 7 }, auto()).await;
    assert_needs_bincode(OneSided { user_id: Some(7) }, auto()).await;
    assert_needs_bincode(vec![200_u8; 900_000], auto().type_name("Blob")).await;
}

#[tokio::test]
async fn field_that_encrypts_itself_is_stored_with_names_and_hides_no_other_loss() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Account {
        #[serde(serialize_with = "encrypt", deserialize_with = "decrypt")]
        pin: u64,
        #[serde(default, rename(serialize = "Quota"))]
        quota: u8,
    }
    fn encrypt<S: Serializer>(pin: &u64, to: S) -> Result<S::Ok, S::Error> {
        let nonce: u64 = rand::random();
        (nonce, pin ^ nonce).serialize(to)
    }
    fn decrypt<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        <(u64, u64)>::deserialize(from).map(|(nonce, cipher)| nonce ^ cipher)
    }
    let account = |quota| Account { pin: 4711, quota };

    let (read, bytes) = stored(account(0), OnceConfig::new()).await;
    assert_eq!(read, account(0));
    assert!(has_names(&bytes));

    // This quota would be read as 0.
    let network = network().await;
    let error = refusal(&network, account(5), OnceConfig::new()).await;
    assert!(matches!(error, EncodeError::Unreadable(_)), "{error}");
    network.shutdown().await;
}

/// Asserts that `value` is read back as it would be from JSON.
async fn assert_stored_as_in_json<T: Value>(value: T) {
    let from_json: T = serde_json::from_value(json!(value)).unwrap();
    assert_ne!(from_json, value);
    assert_eq!(stored(value, OnceConfig::new()).await.0, from_json);
}

#[tokio::test]
async fn nulls_that_no_encoding_distinguishes_are_stored_as_in_json() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Reply {
        body: Option<serde_json::Value>,
        #[serde(skip_serializing_if = "Option::is_none")]
        trailer: Option<serde_json::Value>,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        status: u16,
        #[serde(flatten)]
        reply: Option<Reply>,
    }
    let null = || Some(json!(null));

    assert_stored_as_in_json(null()).await;
    assert_stored_as_in_json(Reply {
        body: null(),
        trailer: null(),
    })
    .await;
    assert_stored_as_in_json(Flat {
        status: 204,
        reply: None,
    })
    .await;
}

#[tokio::test]
async fn nested_none_is_never_stored_as_none() {
    // bincode cannot hold a value that omits a field.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Patch {
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        limit: Option<Option<u32>>,
    }
    let patch = Patch {
        name: None,
        limit: Some(None),
    };

    let network = network().await;
    for encoding in [Encoding::Auto, Encoding::Bincode] {
        let error = refusal(
            &network,
            patch.clone(),
            OnceConfig::new().encoding(encoding),
        )
        .await;
        assert!(matches!(error, EncodeError::Unreadable(_)), "{error}");
    }
    network.shutdown().await;
}

#[tokio::test]
async fn refusal_of_an_unreadable_value_does_not_quote_it() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Login {
        #[serde(deserialize_with = "reject")]
        password: String,
    }
    fn reject<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        Err(serde::de::Error::custom(String::deserialize(from)?))
    }

    let network = network().await;
    let password = "hunter2".into();
    let error = refusal(&network, Login { password }, OnceConfig::new()).await;
    assert!(matches!(error, EncodeError::Unreadable(_)), "{error}");
    for absent in ["hunter2", "Bincode"] {
        assert!(!format!("{error} {error:?}").contains(absent), "{error}");
    }
    network.shutdown().await;
}

async fn refusal<T: Value>(network: &Network, value: T, config: OnceConfig) -> EncodeError {
    let cell = Once::<T>::writer_with_config(network, "refused", config);
    let Err(Error::Encoding(returned, error)) = cell.write(value.clone()).await else {
        panic!("{value:?} was stored");
    };
    assert_eq!(returned, value);
    assert_eq!(cell.read_linearizable().await, Ok(None));
    error
}

#[tokio::test]
async fn ambiguous_deep_and_large_values_are_refused() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Euros(u32);
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Yen(u32);
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Amount {
        Euros(Euros),
        Yen(Yen),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Id {
        User(u32),
        Group(u32),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Sparse {
        A { a: Option<u8> },
        B { b: Option<u8> },
    }
    let network = network().await;
    let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!([inner]));
    let auto = OnceConfig::new;
    assert_eq!(stored(nested(128), auto()).await.0, nested(128));
    for error in [
        refusal(&network, Some(None::<u8>), self_describing()).await,
        refusal(&network, vec![Sparse::B { b: None }], auto()).await,
        refusal(&network, vec![Amount::Yen(Yen(5))], auto()).await,
        refusal(&network, Id::Group(5), auto()).await,
        refusal(&network, nested(129), auto()).await,
    ] {
        assert!(matches!(error, EncodeError::Unreadable(_)), "{error}");
    }
    for bytes_max in [10, 100] {
        let config = self_describing().value_bytes_max(bytes_max);
        let error = refusal(&network, "x".repeat(90), config).await;
        assert_eq!(error, EncodeError::TooLarge { bytes_max });
    }
    network.shutdown().await;
}

#[tokio::test]
async fn value_whose_bytes_imitate_a_self_describing_one_is_stored_as_proposed() {
    type Signed = ([u8; 32], [u8; 32], Vec<u8>);
    // The header, then the MessagePack of two arrays of sevens and an empty one.
    let mut bytes = [&[0xff; 41][..], b"MSGPACK1", &[0x93]].concat();
    for _ in 0..2 {
        bytes.extend([0xdc, 0, 32]);
        bytes.extend([7; 32]);
    }
    bytes.push(0x90);
    // In bincode, this byte is the length of the `Vec`.
    bytes[64] = (bytes.len() - 65) as u8;
    let value: Signed = (
        bytes[..32].try_into().unwrap(),
        bytes[32..64].try_into().unwrap(),
        bytes[65..].into(),
    );
    let network = network().await;
    assert_stored(&network, value).await;
    network.shutdown().await;
}

#[tokio::test]
async fn value_beyond_the_highest_limit_gets_advice_that_helps() {
    let network = network().await;
    let config = self_describing().value_bytes_max(1 << 20);
    let cell = Once::<Vec<u8>>::writer_with_config(&network, "bytes", config);
    let error = cell.write(vec![200; 720_000]).await.unwrap_err();
    let message = error.to_string();
    assert!(
        message.contains("serde_bytes") && !message.contains("raise"),
        "{message}"
    );
    network.shutdown().await;
}
