//! A gateway for clients without a node, which checks their tickets and holds their leases.

use std::time::{Duration, SystemTime};

use raft_once::admin::TicketRefused;
use raft_once::lease::{Leases, RemoteHolder};
use raft_once::{Network, OnceError, TicketScope};

use crate::support::simulated::*;

const TTL: Duration = Duration::from_secs(15);

fn client(node: &Network, id: &str) -> RemoteHolder {
    RemoteHolder::new(&Leases::new(node, "tests").identity(id).ttl(TTL), id)
}

#[tokio::test(start_paused = true)]
async fn client_keeps_its_lease_at_any_node_until_it_stops_renewing() {
    let cluster = Cluster::start(1, 3).await;
    let with_secret = Network::builder("test")
        .secret(SECRET)
        .voters(voter_list(3));
    let observer = with_secret.simulated(&cluster.net).start().await;
    let nodes = [&cluster.voters[..], &[observer.unwrap()]].concat();
    let first = client(&nodes[0], "ann").hold("a").await.unwrap();
    assert!(first.is_mine);
    let token = first.holder.as_ref().map(|holder| holder.token);
    let leases = Leases::new(&nodes[3], "tests");
    let watching = leases.clone();
    let next = tokio::spawn(async move { watching.next_holder("a", token).await });
    for node in nodes.iter().cycle().take(8) {
        tokio::time::sleep(TTL / 3).await;
        assert_eq!(client(node, "ann").hold("a").await.unwrap(), first);
        let refused = client(node, "bob").hold("a").await.unwrap();
        assert_eq!((refused.is_mine, &refused.holder), (false, &first.holder));
    }
    assert_eq!(leases.holder("a").await.unwrap(), first.holder);
    assert!(!next.is_finished());

    let next = within("the lease is free", STEP_TIMEOUT, next).await;
    assert_eq!(next.unwrap(), Ok(None));
    let second = client(&nodes[1], "bob").hold("a").await.unwrap();
    assert!(second.is_mine);
    assert_eq!(leases.next_holder("a", None).await, Ok(second.holder));
}

#[tokio::test(start_paused = true)]
async fn node_with_a_ticket_cannot_hold_remote_leases_without_the_secret() {
    let cluster = Cluster::start(1, 1).await;
    let ann = client(&cluster.observer(0).await, "ann");
    let release = ann.release_token("a", raft_once::Version::ZERO).await;
    for refused in [ann.hold("a").await, release] {
        let names_the_secret =
            matches!(&refused, Err(OnceError::Invalid(reason)) if reason.contains("secret"));
        assert!(names_the_secret, "{refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn voter_reports_why_it_refuses_a_ticket() {
    let cluster = Cluster::start(1, 3).await;
    let (node, observer) = (&cluster.voters[0], cluster.observer(0).await);
    let web = node.ticket_for(TicketScope::run().name("web")).unwrap();
    assert_eq!(node.check_ticket(&web), Ok(()));
    assert_eq!(observer.check_ticket(&web), Err(TicketRefused::NotAVoter));

    let old = TicketScope::run().expires_at(SystemTime::UNIX_EPOCH + TTL);
    let old = node.ticket_for(old).unwrap();
    assert_eq!(node.check_ticket(&old), Err(TicketRefused::Expired));

    let other = voter(&cluster.net, "z").secret("another secret of the tests");
    let other = other.voters([("z", addr(9).to_string())]).start().await;
    let foreign = other.unwrap().ticket();
    assert_eq!(node.check_ticket(&foreign), Err(TicketRefused::WrongSecret));

    node.revoke_ticket("web").await.unwrap();
    let revoked = Err(TicketRefused::Revoked("web".into()));
    eventually("it is revoked", || node.check_ticket(&web) == revoked).await;
}
