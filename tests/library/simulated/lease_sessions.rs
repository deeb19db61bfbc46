//! The leases of one handle share sessions, which must not end while one of them is held.

use futures::future::try_join_all;
use raft_once::lease::Leases;
use raft_once::testing::Cluster;
use tokio::time::sleep;

use crate::support::simulated::ms;

/// A session has no row while it holds no lease, so the leader rejects a renewal that arrives
/// between a release and the next acquisition. The rejection can be the last response to arrive.
#[tokio::test(start_paused = true)]
async fn renewal_between_two_leases_does_not_end_the_second() {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    cluster.net().set_delay(ms(1), ms(40));
    let races = (0..200).map(async |number| {
        // The first renewal is sent a second after the first acquisition.
        let leases = Leases::new(&observer, number.to_string()).ttl(ms(3_000));
        sleep(ms(100 * number)).await;
        let renewal = sleep(ms(980));
        let first = leases.acquire("first").await.unwrap();
        renewal.await;
        let second = async {
            sleep(ms(20)).await;
            leases.acquire("second").await
        };
        let (released, second) = tokio::join!(first.release(), second);
        sleep(ms(500)).await;
        released.map(|()| second.unwrap().is_held())
    });
    assert_eq!(try_join_all(races).await.unwrap(), [true; 200]);
}

/// The leader checks the sessions in pages of 1,024.
#[tokio::test(start_paused = true)]
async fn sessions_on_every_page_expire() {
    let cluster = Cluster::start(1).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let leases = Leases::new(&observer, "tests");
    let own_session = async |number: u32| leases.ttl(ms(5_000)).acquire(number.to_string()).await;
    let _held = try_join_all((0..1_100).map(own_session)).await.unwrap();
    cluster.net().kill(observer.local_addr());
    let leases = Leases::new(cluster.voter(0), "tests");
    sleep(ms(4_000)).await;
    assert_eq!(leases.holders().await.unwrap().len(), 1_100);
    sleep(ms(2_000)).await;
    assert_eq!(leases.holders().await.unwrap(), []);
}
