//! Standard traits, borrowed keys, and programs ported from mosaik.

use raft_once::admin::{GroupId, NodeId};
use raft_once::{Error, Once, OnceConfig as SyncConfig, OnceMap, StoreId, Ticket, Version};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Failure, network};

#[tokio::test]
async fn public_values_have_a_json_form() -> Result<(), Failure> {
    let network = network().await;
    let cell = Once::<u8>::writer(&network, "cell");
    let values = (
        Version::new(7),
        network.ticket(),
        network.node_id(),
        cell.group_id(),
    );
    let json = serde_json::to_value(&values)?;
    let texts = [
        values.1.to_string(),
        values.2.to_string(),
        values.3.to_string(),
    ];
    assert_eq!(json, json!([7, texts[0], texts[1], texts[2]]));
    let read: (Version, Ticket, NodeId, GroupId) = serde_json::from_value(json)?;
    assert_eq!(read, values);
    assert!(serde_json::from_value::<Ticket>(json!("no ticket")).is_err());

    let status = serde_json::to_value(network.status())?;
    assert_eq!(status["voters"][0]["name"], "solo");
    assert_eq!(status["cells"][0]["group"], texts[2]);
    network.shutdown().await;
    Ok(())
}

#[tokio::test]
async fn values_need_not_be_clone_and_keys_can_be_borrowed() -> Result<(), Failure> {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Key(u8);
    let network = network().await;
    let cell = Once::<Key>::writer(&network, "cell");
    assert_eq!(cell.get_or_init(async || Key(1)).await?, &Key(1));
    let map = OnceMap::<String, Key>::writer(&network, "map");
    map.write("a".into(), Key(2)).await?;
    assert_eq!(map.get("a").await?, Some(Key(2)));
    network.shutdown().await;
    Ok(())
}

#[cfg(feature = "full")]
#[tokio::test]
async fn uuid_keys_are_ordered() -> Result<(), Failure> {
    use futures::TryStreamExt;

    let network = network().await;
    let map = OnceMap::<uuid::Uuid, ()>::writer(&network, "map");
    let [low, high] = [255, 256].map(uuid::Uuid::from_u128);
    map.write(high, ()).await?;
    map.write(low, ()).await?;
    assert_eq!(
        map.iter().try_collect::<Vec<_>>().await?,
        [(low, ()), (high, ())]
    );
    network.shutdown().await;
    Ok(())
}

/// Has the import and the match arm that docs/alternatives.md#from-mosaik names.
#[tokio::test]
async fn program_for_mosaik_needs_another_import_and_one_match_arm() {
    let network = network().await;
    let id = StoreId::from("seed");
    let once = Once::<String>::new_with_config(&network, id.clone(), SyncConfig::default());
    let reader = Once::<String>::reader_with_config(&network, id, SyncConfig::default());
    match once.set("first".into()).await {
        Ok(version) => {
            reader.when().reaches(version).await;
        }
        Err(Error::Offline(_) | Error::Encoding(..) | Error::NetworkDown) => panic!("no write"),
        Err(Error::Denied(_, denied)) => panic!("{denied}"),
        Err(Error::Refused(_, cause)) => panic!("{cause}"),
    }
    assert_eq!(reader.get(), Some("first".into()));
    network.shutdown().await;
}
