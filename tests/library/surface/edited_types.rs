//! With default settings, a read refuses a field that may have been renamed, and nothing else. No
//! error reveals what is stored.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;

use raft_once::{Encoding, Once, OnceConfig, OnceError, OnceMap, Reserve};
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
    let cell = Once::writer_with_config(&network, "users", config.clone());
    cell.write(old.clone()).await.unwrap();
    let map = OnceMap::writer_with_config(&network, "users", config.clone());
    map.write(1_u8, old).await.unwrap();

    let config = config.encoding(encoding);
    let cell = Once::<New>::writer_with_config(&network, "users", config.clone());
    let map = OnceMap::<u8, New>::writer_with_config(&network, "users", config);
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
    for part in ["`contact`", "#[serde(rename = ", "SelfDescribing"] {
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
async fn removed_field_is_no_rename_unless_an_added_one_would_be_changed_by_it() {
    values! {
        struct Old<T> { id: u32, created: T }
        struct New<T> { alg: Option<T>, id: u32 }
        struct Flag { id: u32, #[serde(default)] active: bool }
        struct Computed { id: u32, #[serde(skip_deserializing)] age: u64 }
        struct Id { id: u32 }
    }
    fn old<T>(created: T) -> Old<T> {
        Old { id: 1, created }
    }
    let new = New { alg: None, id: 1 };

    // The new field has another type, the old one is `None`, or the new one has its value anyway.
    assert_eq!(read::<New<String>>(old(1_700_u64)).await, new);
    assert_eq!(read::<New<String>>(old(None::<String>)).await, new);
    assert_eq!(read::<New<String>>(old(Vec::<u8>::new())).await, new);
    assert!(!read::<Flag>(old(false)).await.active);
    assert_eq!(read::<Computed>(old(1_700_u64)).await.age, 0);

    let table: Vec<_> = (0..1_000_u64).map(old).collect();
    assert_eq!(read::<Vec<New<String>>>(table).await, vec![new; 1_000]);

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

    // Only the last row of the table has anything to lose.
    let mut table: Vec<_> = (0..1_000).map(|id| User { id, email: None }).collect();
    table.push(user(1));
    assert_renamed::<Vec<Renamed>>(table).await;

    assert_renamed::<HashMap<u32, Skipping>>(HashMap::from([(1, user(1)), (2, user(2))])).await;
    assert_renamed::<Event<Renamed>>(Event::Joined(user(1))).await;
    assert_renamed::<Tagged<Renamed>>(Tagged::Joined(user(1))).await;
    assert_renamed::<Flat<Renamed>>(Flat { user: user(1) }).await;
}

#[tokio::test]
async fn rename_is_found_behind_a_list_and_behind_other_edits() {
    values! {
        struct Id { id: u32 }
    }
    let id = || Id { id: 1 };

    assert_renamed::<(Vec<u8>, Renamed)>((vec![1_u8, 2], user(1))).await;
    assert_renamed::<(User, Renamed)>((id(), user(1))).await;

    // The string after the edited struct looks like the key that it has gained or lost.
    let key = || String::from("email");
    assert_renamed::<(User, String, Renamed)>((id(), key(), user(1))).await;
    assert_renamed::<(Id, String, Renamed)>((user(1), key(), user(1))).await;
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
async fn rename_is_an_error_whenever_the_default_differs_from_the_old_value() {
    values! {
        struct Old<T> { email: T }
        struct New<T: Default> { #[serde(default)] contact: T }
        struct Two { #[serde(default)] contact: bool, #[serde(default = "yes")] verified: bool }
        struct Preset { #[serde(default = "three")] contact: Option<u8> }
    }
    fn three() -> Option<u8> {
        Some(3)
    }
    fn yes() -> bool {
        true
    }
    let email = HashMap::from([("bob".to_string(), 5_u8)]);
    assert_renamed::<New<HashMap<String, u8>>>(Old { email }).await;
    assert_renamed::<Preset>(Old { email: None::<u8> }).await;
    assert_renamed::<Two>(Old { email: true }).await;

    // An empty list of hosts is not the absence of a restriction.
    let email = Some(Vec::<String>::new());
    assert_renamed::<New<Option<Vec<String>>>>(Old { email }).await;

    // The new field refuses the first row's value, but not the second's.
    assert_renamed::<[New<u8>; 2]>([None, Some(5_u8)].map(|email| Old { email })).await;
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

/// Asserts that `New` cannot read `old`, and that the error has these parts but no secret.
async fn assert_explained<New: Value>(old: impl Value, parts: &[&str]) {
    let error = edited::<New>(old, Encoding::Auto).await.unwrap_err();
    assert!(std::error::Error::source(&error).is_none());
    assert_eq!(format!("{error:?}"), error.to_string());

    let message = error.to_string();
    for part in parts.iter().chain(&["the store ID \"users\""]) {
        assert!(message.contains(part), "{message}");
    }
    for secret in ["hunter2", "4711"] {
        assert!(!message.contains(secret), "{message}");
    }

    let is_about_a_new_field = parts.contains(&"#[serde(default)]");
    assert_eq!(message.contains("default"), is_about_a_new_field);
}

#[tokio::test]
async fn decode_error_names_the_store_id_and_the_field_but_no_value_or_key() {
    values! {
        struct Config<T> { id: u8, secret: T }
        struct Longer { secret: String, zone: u8 }
        #[serde(deny_unknown_fields)]
        struct Strict { id: Option<u8> }
        struct Optional { contact: Option<String> }
        enum Role { Admin }
        #[serde(try_from = "String")]
        struct Quoting;
    }
    impl TryFrom<String> for Quoting {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(format!("missing field `scheme` in `{text}`"))
        }
    }
    fn config<T>(secret: T) -> Config<T> {
        Config { id: 1, secret }
    }
    let text = || config("hunter2".to_string());
    let map = || HashMap::from([("hunter2".to_string(), "hunter2".to_string())]);

    let other_type = ["`secret`", "the type that wrote it"];
    assert_explained::<Config<Vec<String>>>(text(), &other_type).await;
    assert_explained::<Config<u8>>(config(4711), &other_type).await;
    assert_explained::<Config<Role>>(text(), &["`secret`", "newer build"]).await;
    assert_explained::<Config<Quoting>>(text(), &["the type that wrote it"]).await;
    assert_explained::<Longer>(text(), &["`zone`", "#[serde(default)]"]).await;

    // The keys of a map look like the fields of a struct.
    assert_explained::<HashMap<String, u8>>(map(), &["the type that wrote it"]).await;
    assert_explained::<Strict>(map(), &["deny_unknown_fields"]).await;
    assert_explained::<Optional>(map(), &["`contact`", "SelfDescribing"]).await;
}

#[tokio::test]
async fn standard_value_type_that_changes_under_an_advised_name_is_not_misread() {
    let network = network().await;
    let pinned = || OnceConfig::new().type_name("(u8, u32)");
    let first = OnceMap::<u8, u32>::writer(&network, "quotas");
    first.write(1, 7).await.unwrap();

    let wider = OnceMap::<u8, u64>::writer_with_config(&network, "quotas", pinned());
    assert_eq!(wider.get(&1).await, Ok(Some(7)));

    // bincode would read 7 as -4, and -4 as 7.
    let signed = OnceMap::<u8, i64>::writer_with_config(&network, "quotas", pinned());
    let message = signed.get(&1).await.unwrap_err().to_string();
    assert!(message.contains("keep that type"), "{message}");

    signed.write(2, -4).await.unwrap();
    assert_eq!(signed.get(&2).await, Ok(Some(-4)));
    assert!(matches!(first.get(&2).await, Err(OnceError::Decode(_))));
    network.shutdown().await;
}

#[tokio::test]
async fn decode_error_of_a_value_in_bincode_reveals_nothing_either() {
    values! { enum Role { Admin } }
    let network = network().await;
    let config = || OnceConfig::new().type_name("u32");
    let pin = Once::writer_with_config(&network, "pin", config());
    pin.write(4711_u32).await.unwrap();

    let role = Once::<Role>::reader_with_config(&network, "pin", config());
    let message = role.wait().await.unwrap_err().to_string();
    assert!(message.contains("in bincode"), "{message}");
    assert!(!message.contains("4711"), "{message}");
    network.shutdown().await;
}
