//! A moved or renamed type gets an error, and never a second cell or map.

use std::any::type_name;
use std::fmt::Debug;
use std::time::Duration;

use futures::future::join_all;
use raft_once::testing::Cluster;
use raft_once::{
    CommitError, Encoding, Error, Network, NetworkBuilder, Once, OnceConfig, OnceError, OnceMap,
    Reserve, TicketScope, UniqueId,
};
use tokio::time::sleep;

use crate::support::logs::CapturedLogs;
use crate::support::simulated::{STEP_TIMEOUT, ms, within};

macro_rules! owner_in {
    ($module:ident) => {
        mod $module {
            #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
            pub struct Owner(pub u32);
        }
    };
}
owner_in!(old);
owner_in!(new);

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a cluster that has reached its feature level, a voter and an observer.
async fn start() -> (Cluster, [Network; 2]) {
    let cluster = Cluster::start(3).await.unwrap();
    let nodes = [cluster.voter(1).clone(), cluster.observer().await.unwrap()];
    sleep(ms(2_000)).await;
    cluster.net().set_delay(ms(2), ms(2));
    (cluster, nodes)
}

/// Asserts that a call has failed because of the type `existing`, and returns the message.
#[track_caller]
fn conflict<T: Debug>(result: Result<T, OnceError>, existing: &str) -> String {
    let Err(OnceError::TypeConflict(conflict)) = &result else {
        panic!("{result:?}");
    };
    assert_eq!(conflict.existing(), existing);
    let message = conflict.to_string();
    assert!(
        message.contains(&format!(".beside({existing:?})")),
        "{message}"
    );
    assert!(!result.unwrap_err().is_retryable());
    message
}

#[tokio::test(start_paused = true)]
async fn every_call_of_a_moved_type_fails_and_its_advice_opens_the_first_cell() {
    let (cluster, nodes) = start().await;
    let first = Once::writer(cluster.voter(0), "owner");
    first.write(old::Owner(1)).await.unwrap();
    let name = type_name::<old::Owner>();

    for node in &nodes {
        let cell = Once::<new::Owner>::writer(node, "owner");
        let message = conflict(cell.claim(new::Owner(2)).await, name);
        assert!(
            message.contains(&format!(".type_name({name:?})")),
            "{message}"
        );
        let Err(Error::Refused(new::Owner(2), cause)) = cell.write(new::Owner(2)).await else {
            panic!("the value is returned");
        };
        conflict(Err::<(), _>(cause), name);
        conflict(cell.get_or_init(async || unreachable!()).await, name);
        conflict(
            cell.get_or_init_exclusive(async || unreachable!()).await,
            name,
        );
        conflict(cell.reserve().await, name);
        conflict(cell.try_reserve().await, name);
        conflict(cell.read_linearizable().await, name);
        conflict(within("wait", ms(500), cell.wait()).await, name);
        assert_eq!(cell.read(), None);

        let pinned = OnceConfig::new().type_name("orders.Owner");
        let cell = Once::writer_with_config(node, "owner", pinned);
        conflict(cell.claim(old::Owner(2)).await, name);

        let advised = OnceConfig::new().type_name(name);
        let cell = Once::<new::Owner>::writer_with_config(node, "owner", advised);
        assert_eq!(cell.wait().await, Ok(&new::Owner(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_types_wins_a_race_even_from_new_observers() {
    let (cluster, _) = start().await;
    for round in 0..5 {
        let (a, b) = tokio::join!(cluster.observer(), cluster.observer());
        let id = format!("slot/{round}");
        let first = Once::writer(&a.unwrap(), &id);
        let second = Once::writer(&b.unwrap(), &id);
        match tokio::join!(first.claim(old::Owner(1)), second.claim(new::Owner(2))) {
            (Ok(won), lost) if won.is_won() => conflict(lost, type_name::<old::Owner>()),
            (lost, Ok(won)) if won.is_won() => conflict(lost, type_name::<new::Owner>()),
            neither => panic!("{neither:?}"),
        };
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_types_wins_a_race_in_a_cluster_that_has_just_started() {
    let cluster = Cluster::start(3).await.unwrap();
    let first = Once::writer(cluster.voter(0), "owner");
    let second = Once::writer(cluster.voter(1), "owner");
    let (old, new) = tokio::join!(first.claim(old::Owner(1)), second.claim(new::Owner(2)));
    assert_ne!(old.is_ok(), new.is_ok(), "{old:?}, {new:?}");
}

#[tokio::test(start_paused = true)]
async fn one_of_a_permanent_and_an_expiring_map_wins_a_race() {
    let (_cluster, [voter, observer]) = start().await;
    let roles = [
        (&voter, &observer),
        (&observer, &voter),
        (&observer, &observer),
    ];

    for (round, (keeper, expirer)) in roles.into_iter().enumerate() {
        let id = format!("owners/{round}");
        let permanent = OnceMap::<u64, u32>::writer(keeper, &id);
        let expiring = OnceMap::<u64, u32>::expiring(expirer, &id, HOUR);
        let loser = match tokio::join!(permanent.claim(1, 1), expiring.claim(1, 2)) {
            (Ok(_), Err(_)) => expiring,
            (Err(_), Ok(_)) => permanent,
            both_or_neither => panic!("{both_or_neither:?}"),
        };

        // Its name may be recorded by now, which must not let it in.
        assert_refused(loser, "(u64, u32)").await;
    }
}

#[tokio::test(start_paused = true)]
async fn key_type_is_recorded_only_if_it_fits_the_keys_that_exist() {
    let (_cluster, [voter, observer]) = start().await;
    let config = || OnceConfig::new().type_name("orders.Owners");

    // Like a release before 0.2.0, a handle whose keys are not standard records no key type.
    let unrecorded = OnceMap::<UniqueId, u32>::writer_with_config(&voter, "owners", config());
    unrecorded
        .write(UniqueId::from_bytes([7; 32]), 1)
        .await
        .unwrap();
    let wrong = OnceMap::<u64, u32>::writer_with_config(&observer, "owners", config());
    assert_refused(wrong, "unrecorded").await;

    let right = OnceMap::<[u8; 32], u32>::writer_with_config(&voter, "owners", config());
    assert!(!right.claim([7; 32], 2).await.unwrap().is_won());

    // A map whose key type has changed before 0.2.0 stays usable on request.
    let old = OnceMap::<UniqueId, u32>::writer_with_config(&voter, "changed", config());
    old.write(UniqueId::from_bytes([7; 32]), 1).await.unwrap();
    let declared = config().beside("unrecorded");
    let new = OnceMap::<u64, u32>::writer_with_config(&observer, "changed", declared);
    assert!(new.claim(1, 1).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn lagging_voter_records_no_wrong_key_type() {
    let cluster = Cluster::start(3).await.unwrap();
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    let config = || OnceConfig::new().type_name("orders.Owners");
    let voter = cluster.voter(leader);

    cluster.partition(&[lagging]);
    let unrecorded = OnceMap::<UniqueId, u32>::writer_with_config(voter, "owners", config());
    let key = UniqueId::from_bytes([7; 32]);
    unrecorded.write(key, 1).await.unwrap();

    let wrong = OnceMap::<u64, u32>::writer_with_config(cluster.voter(lagging), "owners", config());
    let heal = async {
        tokio::time::sleep(ms(100)).await;
        cluster.heal();
    };
    let (claimed, ()) = tokio::join!(wrong.claim(1, 1), heal);
    conflict(claimed, "unrecorded");

    let right = OnceMap::<[u8; 32], u32>::writer_with_config(voter, "owners", config());
    assert!(right.claim([8; 32], 2).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn waiting_call_and_held_reservation_notice_a_type_that_is_written_later() {
    let (cluster, [_, observer]) = start().await;
    let cell = Once::<new::Owner>::writer(&observer, "owner");
    let Ok(Reserve::Granted(reservation)) = cell.reserve().await else {
        panic!("the store ID is new");
    };

    let write = async {
        sleep(ms(5_000)).await;
        let first = Once::writer(cluster.voter(0), "owner");
        first.write(old::Owner(1)).await.unwrap();
    };
    let waits = within(
        "the waits",
        STEP_TIMEOUT,
        join_all([cell.wait(), cell.wait()]),
    );
    for result in tokio::join!(waits, write).0 {
        conflict(result, type_name::<old::Owner>());
    }

    let Err(CommitError::Once(error)) = reservation.commit(new::Owner(2)).await else {
        panic!("a second value was stored");
    };
    conflict(Err::<(), _>(error), type_name::<old::Owner>());
}

#[tokio::test(start_paused = true)]
async fn declared_sibling_is_stored_and_then_opens_without_the_declaration() {
    let (mut cluster, [voter, _]) = start().await;
    Once::writer(&voter, "owner")
        .write(old::Owner(1))
        .await
        .unwrap();

    let config = OnceConfig::new().beside(type_name::<old::Owner>());
    let sibling = Once::writer_with_config(&voter, "owner", config);
    assert!(sibling.claim(new::Owner(2)).await.unwrap().is_won());

    let late = cluster.observer().await.unwrap();
    let lost = Once::writer(&late, "owner").claim(new::Owner(3)).await;
    assert!(!lost.unwrap().is_won());

    cluster.kill(0);
    cluster.kill(2);
    let twin = Once::<old::Owner>::writer(&late, "owner");
    assert_eq!(twin.wait().await, Ok(&old::Owner(1)));
}

#[tokio::test(start_paused = true)]
async fn first_cell_is_found_on_disk_and_under_the_digits_of_its_store_id() {
    let mut cluster = Cluster::start(1).await.unwrap();
    let long = "x".repeat(300);
    let by_bytes = Once::writer(cluster.voter(0), UniqueId::from("owner"));
    by_bytes.write(old::Owner(1)).await.unwrap();
    Once::writer(cluster.voter(0), &long)
        .write(old::Owner(1))
        .await
        .unwrap();

    cluster.voter(0).shutdown().await;
    cluster.restart(0).await.unwrap();
    sleep(ms(5_000)).await;
    for id in ["owner", &long] {
        let cell = Once::writer(cluster.voter(0), id);
        conflict(cell.claim(new::Owner(2)).await, type_name::<old::Owner>());

        let unrecordable = OnceConfig::new().type_name("y".repeat(2_000));
        let cell = Once::writer_with_config(cluster.voter(0), id, unrecordable);
        conflict(cell.claim(2).await, type_name::<old::Owner>());
    }
    let neighbor = Once::writer(cluster.voter(0), "owners");
    assert!(neighbor.claim(new::Owner(2)).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn every_call_of_a_standard_type_fails_beside_another_unless_it_declares_that() {
    let (cluster, nodes) = start().await;
    let name = type_name::<old::Owner>();
    let standard = Once::writer(cluster.voter(0), "owner");
    standard.write(true).await.unwrap();
    let beside = OnceConfig::new().beside("bool");
    let own = Once::writer_with_config(cluster.voter(0), "owner", beside);
    own.write(old::Owner(1)).await.unwrap();

    for node in &nodes {
        let cell = Once::<u32>::writer(node, "owner");
        conflict(cell.claim(2).await, name);
        conflict(cell.write(2).await.map_err(Into::into), name);
        conflict(cell.get_or_init(async || unreachable!()).await, name);
        conflict(cell.try_reserve().await, name);
        conflict(cell.read_linearizable().await, name);
        conflict(within("wait", ms(1_500), cell.wait()).await, name);

        // A cell that is decided still opens.
        let lost = Once::writer(node, "owner").claim(false).await;
        assert!(!lost.unwrap().is_won());
    }

    let config = OnceConfig::new().beside(name);
    let declared = Once::<u32>::writer_with_config(&nodes[1], "owner", config);
    assert!(declared.claim(2).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn one_of_a_standard_type_and_its_newtype_wins_an_election() {
    let (_cluster, [voter, observer]) = start().await;
    for (id, [a, b]) in [("a", [&voter, &observer]), ("b", [&observer, &voter])] {
        let (plain, wrapped) = (Once::writer(a, id), Once::writer(b, id));
        match tokio::join!(plain.claim(1_u32), wrapped.claim(old::Owner(2))) {
            (Ok(won), lost) if won.is_won() => conflict(lost, "u32"),
            (lost, Ok(won)) if won.is_won() => conflict(lost, type_name::<old::Owner>()),
            neither => panic!("{neither:?}"),
        };
    }
}

#[tokio::test(start_paused = true)]
async fn standard_types_are_separate_cells_even_if_they_race() {
    let (_cluster, [voter, observer]) = start().await;
    let narrow = Once::<u8>::writer(&voter, "seed");
    let wide = Once::<u32>::writer(&observer, "seed");
    let text = Once::<String>::writer(&observer, "seed");
    let (a, b, c) = tokio::join!(narrow.claim(1), wide.claim(2), text.claim("3".into()));
    assert!(a.unwrap().is_won() && b.unwrap().is_won() && c.unwrap().is_won());

    let seed = Once::<u64>::writer(&observer, "seed");
    assert_eq!(seed.read_linearizable().await, Ok(None));
    assert_eq!(seed.get_or_init(async || 4).await, Ok(&4));
}

#[tokio::test(start_paused = true)]
async fn changed_standard_value_type_is_not_advised_to_pin_its_name() {
    let (_cluster, [voter, _]) = start().await;
    Once::writer(&voter, "cell").write(7_u32).await.unwrap();
    let first = OnceMap::<UniqueId, u32>::writer(&voter, "map");
    let key = UniqueId::from("key");
    first.write(key, 7).await.unwrap();

    let wrapped = Once::<old::Owner>::reader(&voter, "cell");
    let signed = OnceMap::<UniqueId, i64>::reader(&voter, "map");
    let expiring = OnceMap::<UniqueId, i64>::expiring(&voter, "map", HOUR);
    let name = type_name::<(UniqueId, u32)>();
    for message in [
        conflict(wrapped.read_linearizable().await, "u32"),
        conflict(signed.get(&key).await, name),
        conflict(expiring.get(&key).await, name),
    ] {
        assert!(message.contains("keep the value type \"u32\""), "{message}");
        assert!(!message.contains("type_name"), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn cell_of_a_pair_is_not_taken_for_a_map_in_the_advice() {
    let (_cluster, [voter, _]) = start().await;
    let first = Once::writer(&voter, "cell");
    first.write((old::Owner(1), 7_u32)).await.unwrap();

    let moved = Once::<(new::Owner, u32)>::reader(&voter, "cell");
    let name = type_name::<(old::Owner, u32)>();
    let message = conflict(moved.read_linearizable().await, name);
    assert!(message.contains("moved or renamed, open"), "{message}");
}

/// Asserts that every call of `map` that could mislead fails because of the type `existing`.
async fn assert_refused(map: OnceMap<u64, u32>, existing: &str) -> String {
    conflict(map.get(&1).await, existing);
    conflict(map.contains_key(&1).await, existing);
    conflict(map.iter().next().await.unwrap(), existing);
    conflict(within("wait", ms(500), map.wait(&1)).await, existing);
    conflict(map.get_or_init(1, async || unreachable!()).await, existing);
    conflict(map.try_reserve(1).await, existing);
    conflict(map.write(1, 2).await.map_err(Into::into), existing);
    conflict(map.claim(1, 2).await, existing)
}

#[tokio::test(start_paused = true)]
async fn new_map_refuses_another_type() {
    let (cluster, nodes) = start().await;
    let first = OnceMap::<u32, u32>::writer(cluster.voter(0), "owners");
    first.write(1, 1).await.unwrap();

    for node in &nodes {
        let widened = OnceMap::<u64, u32>::writer(node, "owners");
        conflict(widened.len().await, "(u32, u32)");
        conflict(widened.is_empty().await, "(u32, u32)");
        conflict(widened.changes(..).next().await.unwrap(), "(u32, u32)");
        let message = assert_refused(widened, "(u32, u32)").await;
        assert!(message.contains(".type_name(\"(u32, u32)\")"), "{message}");

        // The old name alone does not make the new keys find the old ones.
        let pinned = OnceConfig::new().type_name("(u32, u32)");
        assert_refused(OnceMap::writer_with_config(node, "owners", pinned), "u32").await;
    }

    let config = OnceConfig::new().beside("(u32, u32)");
    let sibling = OnceMap::<u64, u32>::writer_with_config(&nodes[0], "owners", config);
    assert!(sibling.claim(1, 2).await.unwrap().is_won());
    let written = OnceMap::<u64, u32>::writer(&nodes[1], "owners");
    assert_eq!(written.get(&2).await, Ok(None));
    assert!(written.claim(2, 2).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn map_with_a_pinned_name_refuses_another_key_type() {
    let (_cluster, [voter, observer]) = start().await;
    let config = OnceConfig::new().type_name("orders.Owners");
    let first = OnceMap::<u32, u32>::writer_with_config(&voter, "owners", config.clone());
    first.write(1, 1).await.unwrap();

    for node in [&voter, &observer] {
        let widened = OnceMap::writer_with_config(node, "owners", config.clone());
        assert_refused(widened, "u32").await;

        let hashed = OnceMap::<UniqueId, u32>::writer_with_config(node, "owners", config.clone());
        conflict(hashed.get(&UniqueId::from("1")).await, "u32");
        conflict(hashed.claim(UniqueId::from("1"), 2).await, "u32");
    }
}

#[tokio::test(start_paused = true)]
async fn new_map_refuses_the_other_kind_but_not_another_ttl() {
    let (_cluster, [voter, observer]) = start().await;
    OnceMap::<u64, u32>::writer(&voter, "kept")
        .write(1, 1)
        .await
        .unwrap();
    OnceMap::<u64, u32>::expiring(&voter, "seen", HOUR)
        .write(1, 1)
        .await
        .unwrap();

    let with_ttl = OnceMap::expiring(&observer, "kept", HOUR);
    let message = assert_refused(with_ttl, "(u64, u32)").await;
    assert!(message.contains("OnceMap::writer"), "{message}");
    let message = assert_refused(OnceMap::writer(&observer, "seen"), "(u64, u32)").await;
    assert!(message.contains("OnceMap::expiring"), "{message}");

    let longer = OnceMap::<u64, u32>::expiring(&observer, "seen", 2 * HOUR);
    assert!(!longer.claim(1, 2).await.unwrap().is_won());
}

#[tokio::test(start_paused = true)]
async fn read_only_node_records_no_type_and_notices_the_first_writers() {
    let (cluster, [voter, _]) = start().await;
    let ticket = voter.ticket_for(TicketScope::read()).unwrap();
    let builder = NetworkBuilder::from_ticket(ticket).simulated(cluster.net());
    let node = builder.start().await.unwrap();
    let map = OnceMap::<u64, u32>::writer(&node, "owners");
    assert_eq!(map.get(&1).await, Ok(None));
    assert!(matches!(map.claim(1, 1).await, Err(OnceError::Denied(_))));

    let write = async {
        sleep(ms(5_000)).await;
        let first = OnceMap::<u32, u32>::writer(&voter, "owners");
        first.write(1, 1).await.unwrap();
    };
    let (waited, ()) = tokio::join!(within("wait", STEP_TIMEOUT, map.wait(&1)), write);
    conflict(waited, "(u32, u32)");
    conflict(map.get(&1).await, "(u32, u32)");
}

#[tokio::test(start_paused = true)]
async fn warning_about_a_value_of_another_type_does_not_quote_it() {
    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    enum Role {
        Admin,
    }

    let logs = CapturedLogs::start("raft_once=debug");
    let cluster = Cluster::start(1).await.unwrap();
    let config = OnceConfig::new().type_name("password");
    let config = config.encoding(Encoding::SelfDescribing);
    let text = Once::<String>::writer_with_config(cluster.voter(0), "db", config.clone());
    text.write("hunter2".into()).await.unwrap();

    let role = Once::<Role>::reader_with_config(cluster.voter(0), "db", config);
    let error = role.wait().await.unwrap_err();
    assert_eq!(logs.lines_with(&error.to_string()).len(), 1);
    assert_eq!(logs.lines_with("hunter2"), [""; 0]);
}
