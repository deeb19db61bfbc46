//! Tests disconnection of peers, access to backups, and the handling of removal notices.

use super::*;
use crate::engine::server::{BackupPiece, tickets};
use crate::engine::state_machine::level::Raise;

/// Requests a backup from voter `a` and returns its first piece, if any.
async fn first_piece(to: &Links) -> Option<BackupPiece> {
    let frame = open(to, StreamKind::Backup).await.recv().await.ok()??;
    Some(BackupPiece::decode(&frame).unwrap())
}

/// Returns the term and index of the voter's latest membership.
fn position(term: u64, index: u64) -> MembershipPosition {
    MembershipPosition { term, index }
}

fn members_at(voter: &Voter) -> Option<(u64, u64)> {
    let at = voter.raft.status().borrow().members.at;
    at.map(|at| (at.term, at.index))
}

#[tokio::test(start_paused = true)]
async fn links_require_a_level_that_arrives_by_log_or_snapshot() {
    for deliver in [Voter::apply, Voter::install_snapshot] {
        let (voter, _leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
        assert_eq!(voter.server.links.required_level(), INITIAL);

        let (group, op) = (GroupId::NETWORK, Op::Level(Raise(LEVEL)));
        deliver(&voter, &Command { group, op });
        assert_eq!(voter.server.links.required_level(), LEVEL);
    }
}

#[tokio::test(start_paused = true)]
async fn ticket_holder_is_disconnected_when_revoked_by_log_or_snapshot() {
    for deliver in [Voter::apply, Voter::install_snapshot] {
        let net = new_net();
        let voter = Voter::start(&net, 'a', "a").await;
        let web = observer(&net, TicketScope::run().name("web"), LEVEL).await;
        let revoked = WatchKey::new(tickets::group(), tickets::revoked_slot("web"));
        deliver(&voter, &set(revoked, 1));
        wait_until("it is disconnected", || !web.is_linked(id_of('a'))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ticket_is_recorded_when_its_holder_links() {
    let net = new_net();
    let [voter] = Voter::network(&net).await;
    let _web = observer(&net, TicketScope::run().name("web"), LEVEL).await;
    let used = WatchKey::new(tickets::group(), tickets::used_slot("web"));
    let record = || voter.server.key_state_blocking(&used).unwrap().record;
    wait_until("it is recorded", || record().is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_of_all_namespaces_gets_a_backup() {
    let net = new_net();
    let [_voter] = Voter::network(&net).await;
    for (scope, is_allowed) in [
        (TicketScope::admin(), true),
        (TicketScope::admin().namespace("shop"), false),
        (TicketScope::run(), false),
    ] {
        let holder = observer(&net, scope, LEVEL).await;
        let piece = first_piece(&holder).await;
        assert_eq!(piece.is_some(), is_allowed, "{piece:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_disk_does_not_stop_a_backup() {
    let net = new_net();
    let [voter] = Voter::network(&net).await;
    let operator = observer(&net, TicketScope::admin(), LEVEL).await;
    voter.disk.set_free_bytes(0);

    let piece = first_piece(&operator).await;
    assert!(matches!(piece, Some(BackupPiece::Head(_))), "{piece:?}");
}

#[tokio::test(start_paused = true)]
async fn voter_does_not_yield_during_backup() {
    let net = new_net();
    let (voter, leader) = Voter::with_fake_leader(&net, LEVEL).await;
    let operator = observer(&net, TicketScope::admin(), LEVEL).await;
    assert!(voter.server.clone().prepare_rebind().await);
    // The backup waits for this entry.
    leader.respond_with(read_index(9));
    let _backup = open(&operator, StreamKind::Backup).await;
    wait_until("the backup has begun", || {
        !leader.take_requests().is_empty()
    })
    .await;
    assert!(!voter.server.clone().prepare_rebind().await);
}

#[tokio::test(start_paused = true)]
async fn removal_is_ignored_given_newer_membership_or_diverged_log() {
    // The voter commits its new address, which creates a membership in a later term than the
    // initial one.
    let addr = addr_of('z').to_string();
    let moved = Member {
        addr,
        ..member('a')
    };
    let voter = Voter::found(&new_net(), "a", vec![moved]).await;
    let applied = || voter.server.state.applied().unwrap().at;
    let has_moved = || {
        let is_applied = |(term, index)| term > 0 && applied() >= Some(LogPosition { term, index });
        members_at(&voter).is_some_and(is_applied)
    };
    wait_until("it has applied its new address", has_moved).await;
    let (term, index) = members_at(&voter).unwrap();
    assert!(
        voter
            .server
            .is_member_since(position(term - 1, index + 100))
    );
    assert!(voter.server.is_member_since(position(term + 1, index)));
    assert!(
        !voter
            .server
            .is_member_since(position(term + 1, index + 100))
    );
}

#[tokio::test(start_paused = true)]
async fn removal_is_not_ignored_just_because_its_entry_is_logged() {
    let members = "abc".chars().map(member).collect();
    let voter = Voter::found(&new_net(), "abc", members).await;
    wait_until("it is logged", || members_at(&voter).is_some()).await;
    let (term, index) = members_at(&voter).unwrap();
    assert!(!voter.server.is_member_since(position(term, index)));
}

#[tokio::test(start_paused = true)]
async fn only_a_voter_can_open_an_append_stream() {
    let net = new_net();
    let (_voter, leader) = Voter::with_fake_leader(&net, LEVEL).await;
    let operator = observer(&net, TicketScope::admin(), LEVEL).await;
    for (links, stays_open) in [(&leader.links, true), (&operator, false)] {
        let mut stream = open(links, StreamKind::Appends).await;
        let end = timeout(STEP_TIMEOUT, stream.recv()).await;
        assert_eq!(end.is_err(), stays_open, "{end:?}");
    }
}
