//! What the holder of a ticket gets, and what the voters refuse.

use std::time::SystemTime;

use tokio::time::{Instant, timeout};

use super::*;
use crate::engine::peer::{Denied, Permission, TicketScope};
use crate::engine::protocol::{AsOf, Ask, HOPS_MAX, LeasesQuery, Request, Response, StateQuery};
use crate::engine::server::tickets;
use crate::engine::state_machine::{Command, Op, Place, Range, lease, task};
use crate::id::{GroupId, Version};
use crate::once::{ClaimError, Error, Observed, ReadError};
use crate::task::{ClaimId, TaskError, Tasks};

const NEEDS_ADMIN: Denied = Denied::Permission(Permission::Admin);

async fn join(net: &SimNet, nodes: &[Network], scope: TicketScope) -> Network {
    let ticket = nodes[0].ticket_for(scope).unwrap();
    // People keep tickets in files.
    let ticket: Ticket = ticket.to_string().parse().unwrap();
    Network::join_simulated(ticket, net).await.unwrap()
}

async fn until(what: &str, mut reached: impl FnMut() -> bool) {
    let reached = async {
        while !reached() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let reached = timeout(Duration::from_secs(120), reached).await;
    assert!(reached.is_ok(), "in vain awaited: {what}");
}

#[tokio::test(start_paused = true)]
async fn application_decides_and_runs_but_deletes_nothing() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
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
    assert_eq!(members, Err(MembersError::Denied(NEEDS_ADMIN)));
    assert_eq!(web.tickets().await, Err(TicketsError::Denied(NEEDS_ADMIN)));
    assert!(matches!(
        web.ticket_for(TicketScope::admin()),
        Err(NetworkError::NoSecret)
    ));
    assert_eq!(web.ticket().scope(), &TicketScope::run());
}

#[tokio::test(start_paused = true)]
async fn reader_reads_and_gets_its_values_back() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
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
    let claimed = other.claim(9).await;
    assert!(matches!(claimed, Err(ClaimError::Denied(Some(9), denied)) if denied == needs_run));
}

#[tokio::test(start_paused = true)]
async fn ticket_of_a_namespace_reaches_nothing_outside() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    let shop = join(&net, &nodes, TicketScope::run().namespace("shop")).await;
    assert!(Tasks::new(&shop, "shop").task("t").create().await.is_ok());
    let other = Tasks::new(&shop, "bank");
    let denied = TaskError::Denied(Denied::Namespace);
    assert_eq!(other.list().await, Err(denied));
    let cell = Once::<u64>::reader(&shop, "seed");
    // Nobody waits for what is never told.
    assert_eq!(cell.wait().await, Err(ReadError::Denied(Denied::Namespace)));
    assert_eq!(cell.when().online().await, Observed::Denied);
    let map = OnceMap::<u64, u64>::reader(&shop, "map");
    let mut changes = map.changes(..);
    let denied = Some(Err(ReadError::Denied(Denied::Namespace)));
    assert_eq!(changes.next().await, denied);
    assert_eq!(changes.next().await, None);
}

/// The attack: a program that does not check its own ticket.
#[tokio::test(start_paused = true)]
async fn voters_refuse_what_a_ticket_does_not_allow() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    assert!(nodes[0].ready().await);
    let (shop, bank) = (GroupId::of_tasks("shop"), GroupId::of_tasks("bank"));
    let delete = |group| {
        let step = task::TaskCommand {
            task: "t".into(),
            id: ClaimId([1; 16]),
            by: "root".into(),
            seen: Version::ZERO,
            at_ms: 0,
            step: task::TaskStep::Delete,
        };
        let op = Op::Task(step);
        Ask::Commit(Command { group, op }.encode())
    };
    let read = |query| {
        let as_of = AsOf::Now;
        Ask::Read { as_of, query }
    };
    let place = |group| read(StateQuery::Place(Place::of_group(group)));
    let (group, range) = (tickets::group(), Range::default());
    let run = TicketScope::run();
    for (scope, ask, is_allowed) in [
        (run.clone(), delete(shop), false),
        (TicketScope::admin(), delete(shop), true),
        (TicketScope::admin().namespace("shop"), delete(shop), true),
        (TicketScope::admin().namespace("shop"), delete(bank), false),
        (run.clone(), place(bank), true),
        (run.clone().namespace("shop"), place(bank), false),
        (run.clone(), place(GroupId::of_jobs("shop")), false),
        (run.clone(), read(StateQuery::Page { group, range }), false),
        (
            run.clone(),
            read(StateQuery::Cells { from: Vec::new() }),
            false,
        ),
        (run, Ask::Members(MembersAsk::Replace("a".into())), false),
    ] {
        let what = format!("{scope}: {ask:?}");
        let observer = join(&net, &nodes, scope).await;
        assert!(observer.ready().await);
        let voter = observer.node.links.linked_voters()[0];
        let deadline = Instant::now() + Duration::from_secs(5);
        let request = Request::new(ask, HOPS_MAX, deadline);
        let answer = observer.node.links.call(voter, request.encode()).await;
        let answer = Response::decode(&answer.unwrap()).unwrap();
        let is_refused = matches!(answer, Response::Refused { .. });
        assert_eq!(is_refused, !is_allowed, "{what}: {answer:?}");
        observer.shutdown().await;
    }
}

/// The attack: a program ends the session of another one, and takes its leases.
#[tokio::test(start_paused = true)]
async fn holder_of_a_ticket_cannot_speak_for_the_session_of_another_node() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    let web = join(&net, &nodes, TicketScope::run()).await;
    assert!(web.ready().await);
    let group = GroupId::of_leases("shop");
    for (node, is_allowed) in [(web.node_id(), true), (nodes[0].node_id(), false)] {
        let (boot, random) = ([1; 16], [2; 16]);
        let session = lease::SessionId { node, boot, random };
        let step = lease::LeaseStep::End;
        let op = Op::Lease(lease::LeaseCommand { session, step });
        let query = LeasesQuery::Renew(session);
        for ask in [
            Ask::Commit(Command { group, op }.encode()),
            Ask::Leases { group, query },
        ] {
            let deadline = Instant::now() + Duration::from_secs(5);
            let answer = web.client().ask(ask, deadline).await;
            assert_eq!(answer.is_ok(), is_allowed, "{answer:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn history_names_the_ticket_whatever_its_holder_says() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
    let ops = join(&net, &nodes, TicketScope::admin().name("maria")).await;
    let tasks = Tasks::new(&ops, "shop").identity("somebody else");
    let made = tasks.task("t").create().await.unwrap();
    assert_eq!(made.created_by, "maria");
    tasks.task("t").delete().await.unwrap();
    let history = Tasks::new(&nodes[1], "shop").history().await.unwrap();
    assert_eq!(history[0].by, "maria");
}

#[tokio::test(start_paused = true)]
async fn revoked_ticket_ends_its_links_and_comes_back_under_no_name() {
    let net = SimNet::new(1);
    let nodes = voters(&net).await;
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
    until("the links end", || !web.status().is_connected).await;
    let again = join(&net, &nodes, TicketScope::admin().name("web")).await;
    until("both hear why", || {
        let hear = |node: &Network| node.status().reason().contains("was revoked");
        hear(&web) && hear(&again)
    })
    .await;
    assert!(!again.status().is_connected && ops.status().is_connected);
    // The attack: a voter that has not heard of it yet forwards for the holder.
    let leader = nodes[0].status().leader.unwrap();
    let behind = nodes.iter().find(|node| node.node_id() != leader).unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    for (ticket, is_good) in [("web", false), ("ops", true)] {
        let mut request = Request::new(Ask::ReadIndex, 0, deadline);
        request.ticket = Some(ticket.into());
        let answer = behind.node.links.call(leader, request.encode()).await;
        let answer = Response::decode(&answer.unwrap()).unwrap();
        assert_eq!(
            matches!(answer, Response::ReadIndex(_)),
            is_good,
            "{answer:?}"
        );
    }
    // Also after all of them have lost it from memory, and of a ticket that was never used.
    ops.revoke_ticket("later").await.unwrap();
    let later = join(&net, &nodes, TicketScope::run().name("later")).await;
    until("it hears why", || {
        later.status().reason().contains("was revoked")
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn expired_ticket_ends_its_links() {
    let net = SimNet::new(1);
    let began = Instant::now();
    let clock = Clock::new(move || 1_000_000 + began.elapsed().as_millis() as u64);
    let node = Network::builder("test")
        .voters([("a", "127.0.0.1:100")])
        .name("a")
        .secret("a secret of the tests")
        .clock(clock)
        .in_memory()
        .simulated(&net);
    let nodes = [node.start().await.unwrap()];
    let at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000 + 300);
    let web = join(&net, &nodes, TicketScope::run().expires_at(at)).await;
    assert!(web.ready().await);
    tokio::time::sleep(Duration::from_secs(290)).await;
    assert!(web.status().is_connected);
    until("it hears why", || {
        web.status().reason().contains("has expired")
    })
    .await;
    assert!(began.elapsed() >= Duration::from_secs(300));
    assert!(!web.status().is_connected);
}
