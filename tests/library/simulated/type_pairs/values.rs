//! Pairs of value types, in a cell and in a map.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use raft_once::testing::Cluster;
use raft_once::{Claim, DecidedCells, Encoding, Network, Once, OnceConfig, OnceError, OnceMap};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{Misreadings, advised_pin, assert_listed, config};

/// What serde itself reads lossily. The guide names these kinds.
const LOSSY_IN_SERDE: Misreadings = &[
    // `#[serde(other)]` accepts every name and number.
    ("Host", &["Open"]),
    ("Count", &["Open"]),
    ("Ipv4Addr", &["Open"]),
    ("Plan", &["Open"]),
    ("Inserted", &["Open"]),
    // A field has moved to another struct.
    ("User", &["Nested"]),
    ("Renamed", &["Nested"]),
    ("Nested", &["User", "Renamed"]),
];

/// What serde reads lossily from a standard type, which only a pinned name permits.
const STANDARD_LOSSY_IN_SERDE: Misreadings = &[
    ("String", &["Open"]),
    ("Option<u32>", &["Open"]),
    // A narrower float rounds.
    ("f64", &["f32"]),
    // A number selects a variant, and a list fills the fields of a struct.
    ("u32", &["Plan", "Inserted", "Open"]),
    ("Vec<u8>", &["Limits", "Reordered", "Dated"]),
];

/// 0.2.0 stored a standard type in bincode even under a pinned name.
const STANDARD_IN_BINCODE: Misreadings = &[
    ("u32", &["i64", "Plan", "Inserted", "Open"]),
    ("i64", &["u32", "Count", "Open"]),
    ("f32", &["Ipv4Addr"]),
    ("String", &["f32", "Vec<u8>", "Ipv4Addr"]),
    ("Vec<u8>", &["String", "Host"]),
    (
        "Option<u32>",
        &["String", "Vec<u8>", "Host", "Limits", "Reordered", "Dated"],
    ),
];

/// 0.2.0 fell back to bincode for a value that nothing else can hold.
const FALLBACK_IN_BINCODE: Misreadings = &[("Noted", &["f32", "Ipv4Addr", "NotedReordered"])];

macro_rules! values {
    ($($item:item)*) => {$(
        #[derive(Clone, Serialize, Deserialize)]
        $item
    )*};
}

values! {
    struct Host(String);
    struct Count(u32);

    struct Limits { min: u32, max: u32 }
    struct Reordered { max: u32, min: u32 }
    struct Noted { min: u32, max: u32, note: Option<Option<String>> }
    struct NotedReordered { max: u32, min: u32, note: Option<Option<String>> }

    struct User { id: u32, email: Option<String> }
    struct Renamed { id: u32, contact: Option<String> }
    struct Nested { id: u32, profile: Option<Profile> }
    struct Profile { email: String }
    struct Dated { id: u32, created: u64 }

    enum Plan { Free, Pro }
    enum Inserted { Free, Trial, Pro }
    enum Open { Free, #[serde(other)] Unknown }
}

/// A value of one type.
trait Sample: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn sample() -> Self;
}

/// What 0.2.0 has stored for a sample, with default settings but for a pinned name.
#[derive(Clone, Copy)]
enum Released {
    /// The bincode of a standard type.
    Standard(&'static [u8]),
    /// The bincode of a value that has failed the check of the self-describing encoding.
    Fallback(&'static [u8]),
    /// The MessagePack behind the header.
    Named(&'static [u8]),
}
use Released::{Fallback, Named, Standard};

struct Subject {
    name: &'static str,
    released: Released,
    meaning: fn() -> Json,
    claim: fn(&Network, Store, &str, OnceConfig) -> Claiming,
}

macro_rules! subjects {
    ($($type:ty = $sample:expr => $released:expr;)*) => {
        $(impl Sample for $type {
            fn sample() -> Self {
                $sample
            }
        })*

        const SUBJECTS: &[Subject] = &[$(Subject {
            name: stringify!($type),
            released: $released,
            meaning: || json!(<$type>::sample()),
            claim: claim::<$type>,
        }),*];
    };
}

subjects! {
    u32 = 1 => Standard(b"\x01");
    i64 = -7 => Standard(b"\x0d");
    f32 = 0.5 => Standard(b"\0\0\0\x3f");
    f64 = 0.1 => Standard(b"\x9a\x99\x99\x99\x99\x99\xb9\x3f");
    String = "web".into() => Standard(b"\x03web");
    Vec<u8> = vec![1, 100] => Standard(b"\x02\x01\x64");
    Option<u32> = Some(7) => Standard(b"\x01\x07");

    Host = Host("web".into()) => Named(b"\xa3web");
    Count = Count(300) => Named(b"\xcd\x01\x2c");
    Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1) => Named(b"\xa9192.0.2.1");

    Limits = Limits { min: 1, max: 100 } => Named(b"\x82\xa3min\x01\xa3max\x64");
    Reordered = Reordered { max: 100, min: 1 } => Named(b"\x82\xa3max\x64\xa3min\x01");
    Noted = Noted { min: 1, max: 100, note: Some(None) } => Fallback(b"\x01\x64\x01\0");
    NotedReordered = NotedReordered { max: 100, min: 1, note: None }
        => Named(b"\x83\xa3max\x64\xa3min\x01\xa4note\xc0");

    User = User { id: 7, email: Some("a@b".into()) } => Named(b"\x82\xa2id\x07\xa5email\xa3a@b");
    Renamed = Renamed { id: 7, contact: Some("a@b".into()) }
        => Named(b"\x82\xa2id\x07\xa7contact\xa3a@b");
    Nested = Nested { id: 7, profile: Some(Profile { email: "a@b".into() }) }
        => Named(b"\x82\xa2id\x07\xa7profile\x81\xa5email\xa3a@b");
    Dated = Dated { id: 7, created: 9 } => Named(b"\x82\xa2id\x07\xa7created\x09");

    Plan = Plan::Pro => Named(b"\xa3Pro");
    Inserted = Inserted::Trial => Named(b"\xa5Trial");
    Open = Open::Free => Named(b"\xa4Free");

    Vec<Limits> = vec![Limits::sample()] => Named(b"\x91\x82\xa3min\x01\xa3max\x64");
    Vec<Reordered> = vec![Reordered::sample()] => Named(b"\x91\x82\xa3max\x64\xa3min\x01");
    BTreeMap<String, u32> = [("max".into(), 100), ("min".into(), 1)].into()
        => Named(b"\x82\xa3max\x64\xa3min\x01");
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Store {
    Cell,
    Map,
}

/// Yields the value that the slot already had, or `None` if the claim has won.
type Claiming = LocalBoxFuture<'static, Result<Option<Json>, OnceError>>;

fn claim<T: Sample>(network: &Network, store: Store, id: &str, config: OnceConfig) -> Claiming {
    let (network, id) = (network.clone(), id.to_string());
    async move {
        let claim = match store {
            Store::Cell => {
                let cell = Once::writer_with_config(&network, id, config);
                cell.claim(T::sample()).await?
            }
            Store::Map => {
                let map = OnceMap::writer_with_config(&network, id, config);
                map.claim(1_u8, T::sample()).await?
            }
        };
        Ok(match claim {
            Claim::Won(_) => None,
            Claim::Lost { winner, .. } => Some(json!(winner)),
        })
    }
    .boxed_local()
}

/// Returns a field of a struct, under whichever name and wherever the struct keeps it.
fn field<'a>(value: &'a Json, name: &str) -> Option<&'a Json> {
    match name {
        "email" | "contact" | "profile" => {
            let nested = value.get("profile").map(|profile| &profile["email"]);
            value.get("email").or(value.get("contact")).or(nested)
        }
        _ => value.get(name),
    }
}

/// Returns whether `read` means what `written` does. A struct may have lost and gained fields.
fn has_same_meaning(written: &Json, read: &Json) -> bool {
    match (written, read) {
        (Json::Number(old), Json::Number(new)) => old.as_f64() == new.as_f64(),
        (Json::Array(old), Json::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(a, b)| has_same_meaning(a, b))
        }
        (Json::Object(_), Json::Object(new)) => new.keys().all(|name| {
            let value = field(read, name).unwrap();
            field(written, name).map_or(value.is_null(), |old| has_same_meaning(old, value))
        }),
        _ => written == read,
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Writer {
    Current,
    Released,
}

/// How the two builds use their store ID.
#[derive(Debug, Clone, Copy)]
struct Case {
    store: Store,
    pin: Option<&'static str>,
    writer: Writer,
}

impl Subject {
    /// Returns the configuration with which this release stores what 0.2.0 did.
    fn released_config(&self, pin: Option<&str>) -> OnceConfig {
        match self.released {
            Standard(_) | Fallback(_) => config(pin).encoding(Encoding::Bincode),
            Named(_) => config(pin),
        }
    }

    /// Claims a slot, and follows the advice to pin a name. A sample that only bincode can hold
    /// is offered in that, as its refusal advises.
    async fn claim_as_advised(
        &self,
        network: &Network,
        id: &str,
        case: Case,
    ) -> Result<Option<Json>, OnceError> {
        let claim = |pin: Option<&str>| {
            let config = match self.released {
                Fallback(_) => self.released_config(pin),
                Standard(_) | Named(_) => config(pin),
            };
            (self.claim)(network, case.store, id, config)
        };

        let result = claim(case.pin).await;
        match result.as_ref().err().and_then(advised_pin) {
            Some(advised) => claim(Some(&advised)).await,
            None => result,
        }
    }
}

/// Returns whether `new` misreads what `old` has written.
async fn is_misread(network: &Network, case: Case, old: &Subject, new: &Subject) -> bool {
    let id = format!("{} to {}", old.name, new.name);
    let old_config = match case.writer {
        Writer::Current => config(case.pin),
        Writer::Released => old.released_config(case.pin),
    };
    match (old.claim)(network, case.store, &id, old_config).await {
        Ok(None) => {}
        Err(OnceError::Encoding(_)) if matches!(old.released, Fallback(_)) => return false,
        other => panic!("{case:?}, {id}: {other:?}"),
    }

    let is_changed = old.name != new.name;
    let are_standard = matches!((old.released, new.released), (Standard(_), Standard(_)));
    let are_two_cells =
        is_changed && are_standard && case.store == Store::Cell && case.pin.is_none();

    match new.claim_as_advised(network, &id, case).await {
        Ok(None) if are_two_cells => false,
        Ok(Some(read)) if !are_two_cells => !has_same_meaning(&(old.meaning)(), &read),
        Err(OnceError::TypeConflict(_) | OnceError::Decode(_)) if is_changed && !are_two_cells => {
            false
        }
        other => panic!("{case:?}, {id}: {other:?}"),
    }
}

/// Asserts that only the listed pairs are misread, in a cell and in a map.
async fn check(pin: Option<&'static str>, writer: Writer, lists: &[Misreadings]) {
    for store in [Store::Cell, Store::Map] {
        let cluster = Cluster::start(1).await.unwrap();
        let case = Case { store, pin, writer };

        let mut misread = BTreeSet::new();
        for old in SUBJECTS {
            for new in SUBJECTS {
                if is_misread(cluster.voter(0), case, old, new).await {
                    misread.insert((old.name, new.name));
                }
            }
        }
        assert_listed(&format!("{case:?}"), &misread, lists);
    }
}

#[tokio::test(start_paused = true)]
async fn changed_type_keeps_the_meaning_or_fails() {
    check(None, Writer::Current, &[LOSSY_IN_SERDE]).await;
}

#[tokio::test(start_paused = true)]
async fn changed_type_under_a_pinned_name_keeps_the_meaning_or_fails() {
    let lists = [LOSSY_IN_SERDE, STANDARD_LOSSY_IN_SERDE];
    check(Some("pinned"), Writer::Current, &lists).await;
}

#[tokio::test(start_paused = true)]
async fn value_of_0_2_0_keeps_its_meaning_or_fails() {
    let lists = [LOSSY_IN_SERDE, FALLBACK_IN_BINCODE];
    check(None, Writer::Released, &lists).await;
}

#[tokio::test(start_paused = true)]
async fn value_of_0_2_0_under_a_pinned_name_keeps_its_meaning_or_fails() {
    let lists = [LOSSY_IN_SERDE, FALLBACK_IN_BINCODE, STANDARD_IN_BINCODE];
    check(Some("pinned"), Writer::Released, &lists).await;
}

#[tokio::test(start_paused = true)]
async fn values_that_stand_for_those_of_0_2_0_have_its_bytes() {
    let cluster = Cluster::start(1).await.unwrap();
    let network = cluster.voter(0);

    for (number, subject) in SUBJECTS.iter().enumerate() {
        let id = format!("{number:02}");
        let config = subject.released_config(Some("pinned"));
        let claimed = (subject.claim)(network, Store::Cell, &id, config).await;
        assert_eq!(claimed, Ok(None));

        let expected = match subject.released {
            Standard(bytes) | Fallback(bytes) => bytes.to_vec(),
            Named(body) => [&[0xff; 42][..], b"MSGPACK1", body].concat(),
        };
        let cell = DecidedCells::new(network, &*id).next().await.unwrap();
        let stored = cell.unwrap().encoded_value(network).await.unwrap();
        assert_eq!(stored, expected, "{}", subject.name);
    }
}
