//! Tests of ticket authorization, revocation and expiry.

use std::time::SystemTime;

use tokio::time::{Instant, timeout};

use super::*;
use crate::engine::peer::{Denied, Permission, TicketScope};
use crate::engine::protocol::{
    AsOf, HOPS_MAX, LeasesQuery, Request, RequestBody, Response, StateQuery,
};
use crate::engine::server::tickets;
use crate::engine::state_machine::{Command, Op, Range, WatchKey, lease, task};
use crate::error::OnceError;
use crate::id::{GroupId, Version};
use crate::once::{Error, Observed};
use crate::task::{ClaimId, TaskError, Tasks};

const NEEDS_ADMIN: Denied = Denied::Permission(Permission::Admin);

async fn join(net: &SimNet, nodes: &[Network], scope: TicketScope) -> Network {
    let ticket = nodes[0].ticket_for(scope).unwrap();
    // Round-trip through text, as a ticket file would.
    let ticket: Ticket = ticket.to_string().parse().unwrap();
    Network::join_simulated(ticket, net).await.unwrap()
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let result = timeout(Duration::from_secs(120), polling).await;
    assert!(result.is_ok(), "timed out waiting until {description}");
}

#[tokio::test(start_paused = true)]
async fn run_ticket_writes_but_cannot_administer() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let web = join(&net, &nodes, TicketScope::run()).await;
    let cell = Once::<u64>::writer(&web, "seed");
    assert!(cell.write(7).await.is_ok());
    let tasks = Tasks::new(&web, "shop");
    let task = tasks.task("db-init");
    task.create().await.unwrap();
    for denied in [task.delete().await.err(), task.reset().await.err()] {
        assert_eq!(denied, Some(TaskError::Denied(NEEDS_ADMIN)));
    }
    let members = web.replace_voter("a").await;
    assert_eq!(members, Err(AdminError::Denied(NEEDS_ADMIN)));
    assert_eq!(web.tickets().await, Err(AdminError::Denied(NEEDS_ADMIN)));
    assert!(matches!(
        web.ticket_for(TicketScope::admin()),
        Err(NetworkError::NoSecret)
    ));
    assert_eq!(web.ticket().scope(), &TicketScope::run());
}

#[tokio::test(start_paused = true)]
async fn read_ticket_cannot_write_and_gets_values_back() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    Once::<u64>::writer(&nodes[0], "seed")
        .write(7)
        .await
        .unwrap();
    let dashboard = join(&net, &nodes, TicketScope::read()).await;
    let cell = Once::<u64>::writer(&dashboard, "seed");
    assert_eq!(cell.read_linearizable().await, Ok(Some(7)));
    let other = Once::<u64>::writer(&dashboard, "other");
    let needs_run = Denied::Permission(Permission::Run);
    assert!(matches!(other.write(8).await, Err(Error::Denied(8, denied)) if denied == needs_run));
    let result = other.claim(9).await;
    assert!(matches!(result, Err(OnceError::Denied(denied)) if denied == needs_run));
}

#[tokio::test(start_paused = true)]
async fn namespace_ticket_is_confined_to_its_namespace() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let shop = join(&net, &nodes, TicketScope::run().namespace("shop")).await;
    assert!(Tasks::new(&shop, "shop").task("t").create().await.is_ok());
    let other = Tasks::new(&shop, "bank");
    let denied = TaskError::Denied(Denied::Namespace);
    assert_eq!(other.list().await, Err(denied));
    let cell = Once::<u64>::reader(&shop, "seed");
    // Waits fail immediately, because no update would ever arrive.
    assert_eq!(cell.wait().await, Err(OnceError::Denied(Denied::Namespace)));
    assert_eq!(cell.when().online().await, Observed::Denied);
    let map = OnceMap::<u64, u64>::reader(&shop, "map");
    let mut changes = map.changes(..);
    let denied = Some(Err(OnceError::Denied(Denied::Namespace)));
    assert_eq!(changes.next().await, denied);
    assert_eq!(changes.next().await, None);
}

/// Models a client that skips the local permission check.
#[tokio::test(start_paused = true)]
async fn voters_refuse_what_a_ticket_does_not_allow() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    assert!(nodes[0].ready().await);
    let (shop, bank) = (GroupId::of_tasks("shop"), GroupId::of_tasks("bank"));
    let delete = |group| {
        let step = task::TaskCommand {
            task: "t".into(),
            id: ClaimId([1; 16]),
            by: "root".into(),
            read_version: Version::ZERO,
            at_ms: 0,
            step: task::TaskStep::Delete,
        };
        let op = Op::Task(step);
        RequestBody::Commit(Command { group, op }.encode())
    };
    let read = |query| {
        let as_of = AsOf::Now;
        RequestBody::Read { as_of, query }
    };
    let read_group = |group| read(StateQuery::Key(WatchKey::for_group(group)));
    let (group, range) = (tickets::group(), Range::default());
    let run = TicketScope::run();
    for (scope, body, is_allowed) in [
        (run.clone(), delete(shop), false),
        (TicketScope::admin(), delete(shop), true),
        (TicketScope::admin().namespace("shop"), delete(shop), true),
        (TicketScope::admin().namespace("shop"), delete(bank), false),
        (run.clone(), read_group(bank), true),
        (run.clone().namespace("shop"), read_group(bank), false),
        (run.clone(), read_group(GroupId::of_jobs("shop")), false),
        (run.clone(), read(StateQuery::Page { group, range }), false),
        (
            run.clone(),
            read(StateQuery::Cells { from: Vec::new() }),
            false,
        ),
        (
            run,
            RequestBody::Members(MembersRequest::Replace("a".into())),
            false,
        ),
    ] {
        let case = format!("{scope}: {body:?}");
        let observer = join(&net, &nodes, scope).await;
        assert!(observer.ready().await);
        let voter = observer.node.links.linked_voters()[0];
        let deadline = Instant::now() + Duration::from_secs(5);
        let request = Request::new(body, HOPS_MAX, deadline);
        let response = observer.node.links.call(voter, request.encode()).await;
        let response = Response::decode(&response.unwrap()).unwrap();
        let is_refused = matches!(response, Response::Refused { .. });
        assert_eq!(is_refused, !is_allowed, "{case}: {response:?}");
        observer.shutdown().await;
    }
}

/// Models a client that ends another node's session to take its leases.
#[tokio::test(start_paused = true)]
async fn ticket_holder_cannot_use_session_of_another_node() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let web = join(&net, &nodes, TicketScope::run()).await;
    assert!(web.ready().await);
    let group = GroupId::of_leases("shop");
    for (node, is_allowed) in [(web.node_id(), true), (nodes[0].node_id(), false)] {
        let (boot, random) = ([1; 16], [2; 16]);
        let session = lease::SessionId { node, boot, random };
        let step = lease::LeaseStep::End;
        let op = Op::Lease(lease::LeaseCommand { session, step });
        let query = LeasesQuery::Renew(session);
        for body in [
            RequestBody::Commit(Command { group, op }.encode()),
            RequestBody::Leases { group, query },
        ] {
            let deadline = Instant::now() + Duration::from_secs(5);
            let response = web.client().request(body, deadline).await;
            assert_eq!(response.is_ok(), is_allowed, "{response:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn history_records_ticket_name_instead_of_claimed_identity() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let ops = join(&net, &nodes, TicketScope::admin().name("maria")).await;
    let tasks = Tasks::new(&ops, "shop").identity("somebody else");
    let status = tasks.task("t").create().await.unwrap();
    assert_eq!(status.created_by, "maria");
    tasks.task("t").delete().await.unwrap();
    let history = Tasks::new(&nodes[1], "shop").history().await.unwrap();
    assert_eq!(history[0].by, "maria");
}

#[tokio::test(start_paused = true)]
async fn revocation_disconnects_holders_and_bans_the_name() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let ops = join(&net, &nodes, TicketScope::admin().name("ops")).await;
    let web = join(&net, &nodes, TicketScope::run().name("web")).await;
    assert!(ops.ready().await && web.ready().await);
    let names = async || {
        let tickets = ops.tickets().await.unwrap().into_iter();
        let tickets = tickets.map(|ticket| (ticket.name, ticket.revoked_at.is_some()));
        tickets.collect::<Vec<_>>()
    };
    while names().await.len() < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    ops.revoke_ticket("web").await.unwrap();
    assert_eq!(names().await, [("ops".into(), false), ("web".into(), true)]);
    wait_until("the holder is disconnected", || !web.status().is_connected).await;
    let reissued = join(&net, &nodes, TicketScope::admin().name("web")).await;
    wait_until("both report the revocation", || {
        let reports_revocation = |node: &Network| node.diagnose().reason().contains("was revoked");
        reports_revocation(&web) && reports_revocation(&reissued)
    })
    .await;
    assert!(!reissued.status().is_connected && ops.status().is_connected);
    // A voter that has not applied the revocation yet forwards a request for the holder.
    let leader = nodes[0].status().leader.unwrap();
    let follower = nodes.iter().find(|node| node.node_id() != leader).unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    for (ticket, is_valid) in [("web", false), ("ops", true)] {
        let mut request = Request::new(RequestBody::ReadIndex, 0, deadline);
        request.ticket = Some(ticket.into());
        let response = follower.node.links.call(leader, request.encode()).await;
        let response = Response::decode(&response.unwrap()).unwrap();
        assert_eq!(
            matches!(response, Response::ReadIndex(_)),
            is_valid,
            "{response:?}"
        );
    }
    // Revocation also applies to a ticket that was never used.
    ops.revoke_ticket("later").await.unwrap();
    let later = join(&net, &nodes, TicketScope::run().name("later")).await;
    wait_until("it reports the revocation", || {
        later.diagnose().reason().contains("was revoked")
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn expired_ticket_is_disconnected() {
    let net = SimNet::new(1);
    let started_at = Instant::now();
    let clock = Clock::new(move || 1_000_000 + started_at.elapsed().as_millis() as u64);
    let node = Network::builder("test")
        .voters([("a", "127.0.0.1:100")])
        .name("a")
        .secret("a secret of the tests")
        .clock(clock)
        .in_memory()
        .simulated(&net);
    let nodes = [node.start().await.unwrap()];
    let expires_at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000 + 300);
    let web = join(&net, &nodes, TicketScope::run().expires_at(expires_at)).await;
    assert!(web.ready().await);
    tokio::time::sleep(Duration::from_secs(290)).await;
    assert!(web.status().is_connected);
    wait_until("it reports the expiry", || {
        web.diagnose().reason().contains("has expired")
    })
    .await;
    assert!(started_at.elapsed() >= Duration::from_secs(300));
    assert!(!web.status().is_connected);
}
