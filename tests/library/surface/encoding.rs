//! Any serde type can be stored, and evolves under `Encoding::SelfDescribing`.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::IpAddr;

use raft_once::{
    DecidedCells, EncodeError, Encoding, Error, Network, Once, OnceConfig, OnceError, OnceMap,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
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

/// Writes `old`, and reads it as a `New` with the same type name.
async fn evolved<New: Value>(network: &Network, old: impl Value) -> Result<New, OnceError> {
    let config = self_describing().type_name("evolving");
    let id = format!("{old:?}");
    let writer = Once::writer_with_config(network, &*id, config.clone());
    writer.write(old).await.unwrap();
    let reader = Once::<New>::reader_with_config(network, &*id, config);
    reader.await_value().await
}

#[tokio::test]
async fn changed_type_reads_the_old_meaning_or_an_error() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum OldPlan {
        Free,
        Pro,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Plan {
        Free,
        Trial,
        Pro,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        min: u32,
        max: u32,
        tier: OldPlan,
        dropped: Vec<u8>,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        #[serde(default)]
        region: Option<String>,
        max: u64,
        min: u32,
        #[serde(alias = "tier")]
        plan: Plan,
    }
    let network = network().await;
    let old = Old {
        min: 1,
        max: 9,
        tier: OldPlan::Pro,
        dropped: vec![1],
    };
    let new = New {
        region: None,
        max: 9,
        min: 1,
        plan: Plan::Pro,
    };
    assert_eq!(evolved(&network, old).await, Ok(new));
    let unknown = evolved::<OldPlan>(&network, Plan::Trial).await.unwrap_err();
    assert!(unknown.to_string().contains("`Trial`"), "{unknown}");
    network.shutdown().await;
}

#[tokio::test]
async fn decode_error_quotes_the_stored_value_as_one_short_line() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Plan {
        Free,
    }
    let network = network().await;

    let name = "é\"\nERROR \u{1b}[2J\u{202e}";
    let result = evolved::<Plan>(&network, name.to_string()).await;
    let Err(OnceError::Decode(error)) = result else {
        panic!("{result:?}");
    };
    assert!(error.reason.contains(name), "{error}");
    let escaped = r#"`é"\nERROR \u{1b}[2J\u{202e}`, expected `Free`;"#;
    assert!(error.to_string().contains(escaped), "{error}");

    let result = evolved::<Plan>(&network, "é".repeat(100_000)).await;
    let message = result.unwrap_err().to_string();
    assert!(message.chars().count() < 1_500, "{message}");
    assert!(message.contains("é...; open the cell"), "{message}");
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
    let network = network().await;
    let deep = (0..129).fold(json!(1), |inner, _| json!([inner]));
    let auto = OnceConfig::new;
    for error in [
        refusal(&network, Some(None::<u8>), self_describing()).await,
        refusal(&network, Some(json!(null)), auto()).await,
        refusal(&network, vec![Amount::Yen(Yen(5))], auto()).await,
        refusal(&network, Id::Group(5), auto()).await,
        refusal(&network, deep, auto()).await,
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
async fn value_of_a_standard_type_keeps_its_bytes() {
    let network = network().await;
    let cell = Once::writer(&network, "cell");
    cell.write((300_u32, Some(None::<u8>), "é".to_string()))
        .await
        .unwrap();
    let decided = DecidedCells::new(&network, "cell")
        .next()
        .await
        .unwrap()
        .unwrap();
    let bytes = decided.encoded_value(&network).await.unwrap();
    assert_eq!(bytes, [251, 44, 1, 1, 0, 2, 0xC3, 0xA9]);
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
