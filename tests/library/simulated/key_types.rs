//! A key type that cannot decode the stored keys still opens its map, unless it is another type.

use std::time::Duration;

use raft_once::testing::Cluster;
use raft_once::{MapKey, Network, NetworkBuilder, OnceConfig, OnceError, OnceMap, TicketScope};

/// Opens a map under a pinned name, which does not show its key type.
fn open<K: MapKey>(node: &Network) -> OnceMap<K, u32> {
    let config = OnceConfig::new().type_name("owners");
    OnceMap::writer_with_config(node, "owners", config)
}

#[track_caller]
fn assert_conflict<T: std::fmt::Debug>(result: Result<T, OnceError>) {
    let is_conflict = matches!(result, Err(OnceError::TypeConflict(_)));
    assert!(is_conflict, "{result:?}");
}

/// A string that must contain `@`.
#[derive(Clone)]
struct Email(String);

impl MapKey for Email {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.0.encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let text = String::decode(bytes)?;
        text.contains('@').then_some(Self(text))
    }
}

/// Wraps another key, without being a standard type.
#[derive(Clone)]
struct Wrapped<K>(K);

impl<K: MapKey> MapKey for Wrapped<K> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.0.encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        K::decode(bytes).map(Self)
    }
}

/// Stands for the older build of an enum, to which a newer one adds variants: it encodes any
/// variant, but decodes only the first.
#[derive(Clone)]
struct Account {
    variant: u8,
    number: u32,
}

impl MapKey for Account {
    fn encode(&self, bytes: &mut Vec<u8>) {
        (self.variant, self.number).encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let variant = u8::decode(bytes).filter(|variant| *variant == 0)?;
        let number = u32::decode(bytes)?;
        Some(Self { variant, number })
    }
}

fn account(variant: u8, number: u32) -> Account {
    Account { variant, number }
}

#[tokio::test(start_paused = true)]
async fn wrapper_that_rejects_stored_keys_opens_the_map() {
    for is_first_type_standard in [true, false] {
        let cluster = Cluster::start(1).await.unwrap();
        let node = cluster.voter(0);
        let invalid = String::from("root");
        let written = if is_first_type_standard {
            open(node).claim(invalid, 1).await
        } else {
            open(node).claim(Wrapped(invalid), 1).await
        };
        assert!(written.unwrap().is_won());

        let address = || Email("root@example.org".into());
        assert_eq!(open(node).get(&address()).await, Ok(None));
        assert!(open(node).claim(address(), 2).await.unwrap().is_won());
    }
}

#[tokio::test(start_paused = true)]
async fn type_that_cannot_decode_at_all_opens_its_map() {
    #[derive(Clone)]
    struct WriteOnly(u32);

    impl MapKey for WriteOnly {
        fn encode(&self, bytes: &mut Vec<u8>) {
            self.0.encode(bytes);
        }

        fn decode(_: &mut &[u8]) -> Option<Self> {
            panic!("this program never lists its map")
        }
    }

    let cluster = Cluster::start(1).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    for (node, key) in [(cluster.voter(0), 1), (&observer, 2)] {
        let claim = OnceMap::writer(node, "owners")
            .claim(WriteOnly(key), 0)
            .await;
        assert!(claim.unwrap().is_won());
    }
}

#[tokio::test(start_paused = true)]
async fn type_that_runs_out_of_bytes_is_refused() {
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.voter(0);
    open(node).write(*b"root", 1).await.unwrap();

    let address = Email("root@example.org".into());
    assert_conflict(open(node).claim(address, 2).await);
}

#[tokio::test(start_paused = true)]
async fn enum_opens_its_map_after_a_rollback_although_it_lacks_every_stored_variant() {
    for config in [OnceConfig::new(), OnceConfig::new().type_name("seen")] {
        let cluster = Cluster::start(1).await.unwrap();
        let ttl = Duration::from_secs(3_600);
        let open = |node| OnceMap::expiring_with_config(node, "seen", ttl, config.clone());
        let newer: OnceMap<Account, u32> = open(cluster.voter(0));
        newer.write(account(1, 7), 1).await.unwrap();

        let observer = cluster.observer().await.unwrap();
        let older = open(&observer);
        assert_eq!(older.get(&account(0, 7)).await, Ok(None));
        assert!(older.claim(account(0, 7), 2).await.unwrap().is_won());
    }
}

#[tokio::test(start_paused = true)]
async fn enum_is_refused_by_the_keys_of_another_type() {
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.voter(0);
    open(node).write(Wrapped(*b"admin"), 1).await.unwrap();

    // The first refusal must not count as a write.
    for _ in 0..2 {
        assert_conflict(open(node).claim(account(0, 7), 2).await);
        assert_conflict(open(node).get(&account(0, 7)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn type_that_keeps_its_name_is_refused_if_its_keys_change_their_length() {
    /// Stands for a widened type, beside the keys of its earlier build.
    #[derive(Clone)]
    struct Widened(u32);

    impl MapKey for Widened {
        fn encode(&self, bytes: &mut Vec<u8>) {
            self.0.encode(bytes);
        }

        fn decode(bytes: &mut &[u8]) -> Option<Self> {
            u64::decode(bytes)?.try_into().ok().map(Self)
        }
    }

    for config in [OnceConfig::new(), OnceConfig::new().type_name("owners")] {
        let cluster = Cluster::start(1).await.unwrap();
        let open = |node| OnceMap::writer_with_config(node, "owners", config.clone());
        open(cluster.voter(0)).write(Widened(7), 1).await.unwrap();

        let observer = cluster.observer().await.unwrap();
        assert_conflict(open(&observer).claim(Widened(8), 2).await);
        assert_conflict(open(&observer).get(&Widened(8)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn type_opens_its_map_if_only_some_keys_have_another_length() {
    /// Stands for a type that was edited earlier: it reads only keys of four bytes.
    #[derive(Clone)]
    struct Raw(Vec<u8>);

    impl MapKey for Raw {
        fn encode(&self, bytes: &mut Vec<u8>) {
            bytes.extend(&self.0);
        }

        fn decode(bytes: &mut &[u8]) -> Option<Self> {
            <[u8; 4]>::decode(bytes).map(|key| Self(key.into()))
        }
    }

    let cluster = Cluster::start(1).await.unwrap();
    let first = OnceMap::writer(cluster.voter(0), "owners");
    first.write(Raw(vec![1; 4]), 1).await.unwrap();
    first.write(Raw(vec![2; 2]), 2).await.unwrap();

    let observer = cluster.observer().await.unwrap();
    let map = OnceMap::writer(&observer, "owners");
    assert!(map.claim(Raw(vec![3; 4]), 3).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn reader_records_no_key_type() {
    let cluster = Cluster::start(1).await.unwrap();
    let voter = cluster.voter(0);
    open(voter).write(Wrapped(7_u32), 1).await.unwrap();

    // This node could not record one.
    let ticket = voter.ticket_for(TicketScope::read()).unwrap();
    let builder = NetworkBuilder::from_ticket(ticket).simulated(cluster.net());
    let reader = builder.start().await.unwrap();
    assert_eq!(open::<u32>(&reader).get(&8).await, Ok(None));
    assert_eq!(open(&reader).get(&Wrapped([8_u8; 4])).await, Ok(None));
}
