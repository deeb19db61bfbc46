//! With default settings, a value is read correctly or not at all after its type is edited.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;

use raft_once::{DecidedCells, Encoding, Network, Once, OnceConfig, OnceError, OnceMap, Reserve};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::network;

trait Value: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<T> Value for T where
    T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

macro_rules! values {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        $item
    )*};
}

/// Writes `old` with the default encoding, and reads it as a `New` through every kind of call.
async fn edited<New: Value>(old: impl Value, encoding: Encoding) -> Result<New, OnceError> {
    let network = network().await;
    let config = OnceConfig::new().type_name("orders.Value");
    let cell = Once::writer_with_config(&network, "cell", config.clone());
    cell.write(old.clone()).await.unwrap();
    let map = OnceMap::writer_with_config(&network, "map", config.clone());
    map.write(1_u8, old).await.unwrap();

    let config = config.encoding(encoding);
    let cell = Once::<New>::writer_with_config(&network, "cell", config.clone());
    let map = OnceMap::<u8, New>::writer_with_config(&network, "map", config);
    let decided = |reserve| match reserve {
        Reserve::Decided(value) => value,
        Reserve::Granted(_) => panic!("the slot is decided"),
    };

    let read = cell.await_value().await;
    assert_eq!(cell.reserve().await.map(decided), read);
    assert_eq!(map.reserve(1).await.map(decided), read);
    assert_eq!(map.get(&1).await.map(Option::unwrap), read);
    assert_eq!(map.get_or_init(1, async || unreachable!()).await, read);
    assert_eq!(map.iter().next().await.unwrap().map(|it| it.1), read);
    assert_eq!(
        map.changes(..).next().await.unwrap().map(|it| it.value),
        read
    );
    network.shutdown().await;
    read
}

async fn read<New: Value>(old: impl Value) -> New {
    edited(old, Encoding::Auto).await.unwrap()
}

/// Asserts that `New` cannot read `old`, because it calls the field `email` `contact`.
async fn assert_renamed<New: Value>(old: impl Value) {
    let error = edited::<New>(old.clone(), Encoding::Auto)
        .await
        .unwrap_err();
    let message = error.to_string();
    for part in [
        "`email`",
        "`contact`",
        "#[serde(rename = \"email\")]",
        "SelfDescribing",
    ] {
        assert!(message.contains(part), "{message}");
    }
    edited::<New>(old, Encoding::SelfDescribing).await.unwrap();
}

values! {
    struct User { id: u32, email: Option<String> }
    struct Renamed { id: u32, contact: Option<String> }
}

fn user(id: u32) -> User {
    let email = Some(format!("{id}@example.com"));
    User { id, email }
}

#[tokio::test]
async fn reordered_fields_and_variants_keep_their_meaning() {
    values! {
        struct Old { min: u32, max: u32, plan: OldPlan }
        struct New { max: u32, min: u32, plan: NewPlan }
        enum OldPlan { Free, Pro }
        enum NewPlan { Free, Trial, Pro }
    }
    let old = Old {
        min: 1,
        max: 100,
        plan: OldPlan::Pro,
    };
    assert_eq!(
        read::<New>(old).await,
        New {
            max: 100,
            min: 1,
            plan: NewPlan::Pro
        }
    );
}

#[tokio::test]
async fn field_that_is_only_added_or_only_removed_is_no_error() {
    values! { struct Id { id: u32 } }
    assert_eq!(read::<Id>(user(7)).await, Id { id: 7 });
    assert_eq!(
        read::<User>(Id { id: 7 }).await,
        User { id: 7, email: None }
    );

    // The two changes are in different structs.
    let moved = read::<(Id, User)>((user(1), Id { id: 2 })).await;
    assert_eq!(moved, (Id { id: 1 }, User { id: 2, email: None }));
}

#[tokio::test]
async fn renamed_optional_field_is_an_error_wherever_it_is() {
    values! {
        struct Skipping {
            id: u32,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            contact: Option<String>,
        }
        enum Event<T> { Joined(T) }
        #[serde(tag = "type")]
        enum Tagged<T> { Joined(T) }
        struct Flat<T> { #[serde(flatten)] user: T }
        struct OnlyOld { email: Option<u8> }
        struct OnlyNew { contact: Option<u8> }
    }
    assert_renamed::<Renamed>(user(1)).await;
    assert_renamed::<Skipping>(user(1)).await;
    assert_renamed::<OnlyNew>(OnlyOld { email: Some(1) }).await;
    assert_renamed::<Vec<Renamed>>((0..20).map(user).collect::<Vec<_>>()).await;
    assert_renamed::<HashMap<u32, Skipping>>(HashMap::from([(1, user(1)), (2, user(2))])).await;
    assert_renamed::<Event<Renamed>>(Event::Joined(user(1))).await;
    assert_renamed::<Tagged<Renamed>>(Tagged::Joined(user(1))).await;
    assert_renamed::<Flat<Renamed>>(Flat { user: user(1) }).await;
}

#[tokio::test]
async fn field_that_the_writer_has_left_out_too_is_no_rename() {
    values! {
        struct Wide {
            id: u32,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
            region: String,
        }
        struct Narrow {
            id: u32,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        }
        struct Old { #[serde(skip_serializing_if = "Option::is_none")] email: Option<u32> }
        struct New { #[serde(skip_serializing_if = "Option::is_none")] contact: Option<u32> }
    }
    let note = |id| (id == 1).then(|| "note".to_string());
    let wide = |id| Wide {
        id,
        note: note(id),
        region: "eu".into(),
    };
    let narrow = |id| Narrow { id, note: note(id) };

    assert_eq!(read::<Narrow>(wide(0)).await, narrow(0));
    let several = read::<[Narrow; 3]>([0, 1, 2].map(wide)).await;
    assert_eq!(several, [0, 1, 2].map(narrow));

    // The writer has left the renamed field out of one element, but not out of the other.
    assert_renamed::<[New; 2]>([None, Some(1)].map(|email| Old { email })).await;
}

#[tokio::test]
async fn rename_is_an_error_whatever_the_old_value_and_the_default_are() {
    values! {
        struct Old<T> { email: T }
        struct New<T: Default> { #[serde(default)] contact: T }
        struct Two { #[serde(default)] contact: bool, #[serde(default = "yes")] verified: bool }
    }
    fn yes() -> bool {
        true
    }
    let email = HashMap::from([("bob".to_string(), 5_u8)]);
    assert_renamed::<New<HashMap<String, u8>>>(Old { email }).await;
    assert_renamed::<New<Option<u8>>>(Old { email: None::<u8> }).await;
    assert_renamed::<Two>(Old { email: true }).await;
}

#[tokio::test]
async fn alias_and_normalized_keys_are_no_rename_in_any_collection() {
    values! {
        #[derive(Hash)]
        struct Old { host: u8, #[serde(skip_serializing_if = "Option::is_none")] port: Option<u8> }
        #[derive(Hash)]
        struct New {
            #[serde(alias = "host")]
            name: u64,
            #[serde(skip_serializing_if = "Option::is_none")]
            port: Option<u8>,
            zone: Option<u8>,
        }
        #[derive(Hash)]
        #[serde(from = "String")]
        struct Lower(String);
    }
    impl From<String> for Lower {
        fn from(text: String) -> Self {
            Self(text.to_lowercase())
        }
    }

    let hosts = (0..20).map(|host| Old {
        host,
        port: (host % 2 == 0).then_some(1),
    });
    assert_eq!(
        read::<HashSet<New>>(hosts.collect::<HashSet<_>>())
            .await
            .len(),
        20
    );

    let pair = |key: &str, value: &str| HashMap::from([(Lower(key.into()), Lower(value.into()))]);
    assert_eq!(
        read::<HashMap<Lower, Lower>>(pair("Ab", "Cd")).await,
        pair("ab", "cd")
    );
}

#[tokio::test]
async fn alias_reads_a_renamed_field_beside_other_changes() {
    values! {
        struct Old { user: User, dropped: u8 }
        struct New { #[serde(alias = "user")] owner: Aliased }
        struct Nested { #[serde(alias = "user")] owner: Renamed }
        struct Aliased {
            id: u32,
            #[serde(alias = "email")]
            contact: Option<String>,
            region: Option<String>,
        }
    }
    let old = Old {
        user: user(1),
        dropped: 9,
    };
    assert_eq!(read::<New>(old.clone()).await.owner.contact, user(1).email);
    assert_renamed::<Nested>(old).await;
}

#[tokio::test]
async fn order_of_a_hash_container_is_no_change() {
    values! {
        #[derive(Hash)]
        enum Role { Reads(u8), Writes(u8) }
        #[derive(Hash)]
        enum NewRole { Reads(u8), #[serde(alias = "Writes")] Edits(u8) }
        struct Old { roles: HashSet<Role>, users: HashMap<String, User> }
        struct New { roles: HashSet<NewRole>, users: HashMap<String, User>, note: Option<u8> }
    }
    let old = Old {
        roles: (0..20)
            .flat_map(|n| [Role::Reads(n), Role::Writes(n)])
            .collect(),
        users: (0..20).map(|id| (id.to_string(), user(id))).collect(),
    };
    assert_eq!(read::<Old>(old.clone()).await, old);
    assert_eq!(read::<New>(old).await.roles.len(), 40);
}

/// Writes `value`, checks that it is read back, and returns the size at which it is stored.
async fn stored_bytes<T: Value>(network: &Network, id: &str, value: T, config: OnceConfig) -> u64 {
    let cell = Once::writer_with_config(network, id, config);
    cell.write(value.clone()).await.unwrap();
    assert_eq!(cell.read(), Some(value));
    DecidedCells::new(network, id)
        .next()
        .await
        .unwrap()
        .unwrap()
        .bytes
}

#[tokio::test]
async fn bincode_is_kept_for_standard_names_on_request_and_where_nothing_else_fits() {
    values! {
        struct Id { id: u8 }
        struct Nested(Option<Option<u8>>);
        struct Blob(Vec<u8>);
        struct Sparse { #[serde(skip_serializing_if = "Option::is_none")] note: Option<u8> }
    }
    let network = network().await;
    let auto = OnceConfig::new;

    assert_eq!(stored_bytes(&network, "a", Id { id: 1 }, auto()).await, 55);
    let sparse = vec![Sparse { note: None }; 1_000];
    assert_eq!(stored_bytes(&network, "s", sparse, auto()).await, 1_052);
    assert_eq!(
        stored_bytes(&network, "b", Id { id: 1 }, auto().type_name("u8")).await,
        1
    );
    assert_eq!(
        stored_bytes(&network, "c", 1_u8, auto().type_name("orders.Id")).await,
        1
    );
    let compact = auto().encoding(Encoding::Bincode);
    assert_eq!(stored_bytes(&network, "d", Id { id: 1 }, compact).await, 1);
    assert_eq!(
        stored_bytes(&network, "e", Nested(Some(None)), auto()).await,
        2
    );
    assert_eq!(
        stored_bytes(&network, "f", Blob(vec![200; 900_000]), auto()).await,
        900_005
    );
    network.shutdown().await;
}
