//! Values that cannot be sent or read, and names that cannot be used.

use raft_once::lease::{Leases, RemoteHolder};
use raft_once::{EncodeError, Error, Network, Once, OnceConfig, OnceError, OnceMap, Version};
use serde::{Deserialize, Serialize};

use super::network;

/// A value whose `Serialize` or `Deserialize` misbehaves on purpose.
#[derive(Clone, Debug, PartialEq)]
enum Odd {
    Fine,
    WillNotEncode,
    PanicsOnDecode,
}

impl Serialize for Odd {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Fine => serializer.serialize_u8(0),
            Self::WillNotEncode => Err(serde::ser::Error::custom("the pen is dry")),
            Self::PanicsOnDecode => serializer.serialize_u8(2),
        }
    }
}

impl<'de> Deserialize<'de> for Odd {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match u8::deserialize(deserializer)? {
            0 => Ok(Self::Fine),
            _ => panic!("on purpose"),
        }
    }
}

#[tokio::test]
async fn value_that_cannot_be_encoded_is_returned() {
    let network = network().await;
    let config = OnceConfig::new().value_bytes_max(10);
    let cell = Once::<String>::writer_with_config(&network, "small", config);
    let too_large = EncodeError::TooLarge { bytes_max: 10 };
    let big = "x".repeat(10);
    match cell.write(big.clone()).await {
        Err(Error::Encoding(value, error)) => assert_eq!((value, error), (big.clone(), too_large)),
        other => panic!("{other:?}"),
    }
    let claimed = cell.claim(big).await;
    assert!(matches!(claimed, Err(OnceError::Encoding(..))));
    assert!(cell.write("x".repeat(9)).await.is_ok());

    let default = Once::<Vec<u8>>::writer(&network, "default");
    let over = default.write(vec![7; 1024 * 1024]).await;
    assert!(matches!(over, Err(Error::Encoding(..))));
    let under = vec![7; 1024 * 1024 - 8];
    default.write(under.clone()).await.unwrap();
    assert_eq!(default.get_ref(), Some(&under));

    let odd = Once::<Odd>::writer(&network, "odd");
    match odd.write(Odd::WillNotEncode).await {
        Err(Error::Encoding(Odd::WillNotEncode, EncodeError::Serialize(reason))) => {
            assert!(reason.contains("the pen is dry"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    let init = odd.get_or_init(async || Odd::WillNotEncode).await;
    assert!(matches!(init, Err(OnceError::Encoding(_))));
    assert!(odd.is_none());
    odd.write(Odd::Fine).await.unwrap();
    network.shutdown().await;
}

#[tokio::test]
async fn value_of_another_type_is_an_error_wherever_one_can_be_returned() {
    let network = network().await;
    let config = || OnceConfig::new().type_name("demo.Seed.v1");
    let text = Once::<String>::writer_with_config(&network, "seed", config());
    let number = Once::<(u64, u64)>::writer_with_config(&network, "seed", config());
    assert_eq!(text.group_id(), number.group_id());
    let waiting = number.clone();
    let waiting = tokio::spawn(async move { waiting.await_value().await });
    text.write("not two numbers".into()).await.unwrap();

    assert!(matches!(waiting.await.unwrap(), Err(OnceError::Decode(_))));
    assert!(number.is_some() && !number.is_empty() && !number.is_none());
    assert_eq!(number.read(), None);
    assert_eq!(number.get_ref(), None);
    assert!(number.decision().is_some());
    let linearizable = number.read_linearizable().await;
    assert!(matches!(linearizable, Err(OnceError::Decode(_))));
    assert!(matches!(
        number.claim((1, 2)).await,
        Err(OnceError::Decode(_))
    ));
    let init = number.get_or_init(async || unreachable!()).await;
    assert!(matches!(init, Err(OnceError::Decode(_))));
    // A write is acknowledged and ignored, as ever.
    assert!(number.write((1, 2)).await.unwrap() > Version::ZERO);
    assert!(format!("{number:?}").contains("undecodable"));
    network.shutdown().await;
}

#[tokio::test]
async fn panic_in_deserialize_is_a_decode_error_and_the_node_survives() {
    let network = network().await;
    let config = || OnceConfig::new().type_name("demo.Odd.v1");
    let odd = Once::<Odd>::writer_with_config(&network, "odd", config());
    // Another type wrote it.
    let number = Once::<u8>::writer_with_config(&network, "odd", config());
    assert!(number.claim(2).await.unwrap().is_won());
    match odd.wait().await {
        Err(OnceError::Decode(error)) => assert!(error.reason.contains("panicked"), "{error}"),
        other => panic!("{other:?}"),
    }
    let version = odd.version();
    assert!(odd.write(Odd::Fine).await.unwrap() > version);
    network.shutdown().await;
}

/// An acknowledged value that no node could decode would occupy its cell permanently.
#[tokio::test]
async fn value_that_no_node_could_read_is_refused() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Skips {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        first: Vec<u8>,
        second: String,
    }
    async fn refused<T>(network: &Network, value: T)
    where
        T: Clone + PartialEq + std::fmt::Debug + Serialize,
        T: serde::de::DeserializeOwned + Send + Sync + 'static,
    {
        let cell = Once::<T>::writer(network, "port");
        match cell.write(value.clone()).await {
            Err(Error::Encoding(back, EncodeError::Unreadable(_))) => assert_eq!(back, value),
            other => panic!("{other:?}"),
        }
        let map = OnceMap::<u64, T>::writer(network, "ports");
        let claimed = map.claim(1, value).await;
        let unreadable = matches!(
            claimed,
            Err(OnceError::Encoding(EncodeError::Unreadable(_)))
        );
        assert!(unreadable, "{claimed:?}");
        assert!(cell.is_none());
    }
    let network = network().await;
    let (first, second) = (Vec::new(), "b".into());
    refused(&network, Skips { first, second }).await;
    let odd = Odd::PanicsOnDecode;
    refused(&network, odd).await;
    network.shutdown().await;
}

#[tokio::test]
async fn lease_name_that_cannot_be_acquired_is_refused_by_every_call() {
    let network = network().await;
    let leases = Leases::new(&network, "tests");
    let remote = RemoteHolder::new(&leases, "client");

    for name in ["", "a\nb", "\u{1}queue", &"a".repeat(201)] {
        let invalid = leases.acquire(name).await.unwrap_err();
        assert!(matches!(invalid, OnceError::Invalid(_)), "{invalid}");

        let mut watch = leases.watch_holder(name);
        for error in [
            leases.holder(name).await.unwrap_err(),
            leases.next_holder(name, None).await.unwrap_err(),
            watch.next().await.unwrap().unwrap_err(),
            remote.hold(name).await.unwrap_err(),
            remote.release_token(name, Version::ZERO).await.unwrap_err(),
        ] {
            assert_eq!(error, invalid);
        }
        assert!(watch.next().await.is_none());
    }
    network.shutdown().await;
}
