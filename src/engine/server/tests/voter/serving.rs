//! Who stays linked to a voter, who gets a backup, and when a voter believes that it was removed.

use super::*;
use crate::engine::server::{BackupPiece, tickets};
use crate::engine::state_machine::level::Raise;

/// The first piece of a backup, if voter `a` sends any.
async fn first_piece(to: &Links) -> Option<BackupPiece> {
    let frame = open(to, StreamKind::Backup).await.recv().await.ok()??;
    Some(BackupPiece::decode(&frame).unwrap())
}

/// The term and the index of the members that this voter knows.
fn position(term: u64, index: u64) -> MembershipPosition {
    MembershipPosition { term, index }
}

fn members_at(voter: &Voter) -> Option<(u64, u64)> {
    let at = voter.raft.status().borrow().members.at;
    at.map(|at| (at.term, at.index))
}

#[tokio::test(start_paused = true)]
async fn old_voter_is_unlinked_however_the_new_level_arrives() {
    for arrive in [Voter::apply, Voter::receive_state] {
        let (voter, old) = Voter::led_by_played(&new_net(), FIRST).await;
        let (group, op) = (GroupId::NETWORK, Op::Level(Raise(LEVEL)));
        arrive(&voter, &Command { group, op });
        until("it is out", || !old.links.is_linked(id_of('a'))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn holder_of_a_ticket_is_unlinked_however_its_revocation_arrives() {
    for arrive in [Voter::apply, Voter::receive_state] {
        let net = new_net();
        let voter = Voter::start(&net, 'a', "a").await;
        let web = observer(&net, TicketScope::run().name("web"), LEVEL).await;
        let revoked = Place::new(tickets::group(), tickets::revoked("web"));
        arrive(&voter, &set(revoked, 1));
        until("it is out", || !web.is_linked(id_of('a'))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ticket_is_recorded_when_its_holder_links() {
    let net = new_net();
    let [voter] = Voter::network(&net).await;
    let _web = observer(&net, TicketScope::run().name("web"), LEVEL).await;
    let used = Place::new(tickets::group(), tickets::used("web"));
    let record = || voter.server.standing(&used).unwrap().record;
    until("it is recorded", || record().is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_of_all_namespaces_gets_a_backup() {
    let net = new_net();
    let [_voter] = Voter::network(&net).await;
    for (scope, gets_it) in [
        (TicketScope::admin(), true),
        (TicketScope::admin().namespace("shop"), false),
        (TicketScope::run(), false),
    ] {
        let holder = observer(&net, scope, LEVEL).await;
        let piece = first_piece(&holder).await;
        assert_eq!(piece.is_some(), gets_it, "{piece:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_disk_is_named_to_the_receivers_of_a_backup_that_understand_it() {
    let net = new_net();
    let [voter] = Voter::network(&net).await;
    let old = observer(&net, TicketScope::admin(), FIRST).await;
    let new = observer(&net, TicketScope::admin(), LEVEL).await;
    voter.disk.set_free_bytes(0);
    assert_eq!(first_piece(&old).await, None);
    let piece = first_piece(&new).await;
    assert!(
        matches!(piece, Some(BackupPiece::Refused { .. })),
        "{piece:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn voter_does_not_make_way_during_a_backup() {
    let net = new_net();
    let (voter, leader) = Voter::led_by_played(&net, LEVEL).await;
    let operator = observer(&net, TicketScope::admin(), LEVEL).await;
    assert!(voter.server.clone().make_way().await);
    // The backup waits for this entry.
    leader.answers(read_index(9));
    let _backup = open(&operator, StreamKind::Backup).await;
    until("the backup has begun", || !leader.asked().is_empty()).await;
    assert!(!voter.server.clone().make_way().await);
}

#[tokio::test(start_paused = true)]
async fn voter_stays_if_it_knows_later_members_or_another_entry_at_that_index() {
    let voter = Voter::start(&new_net(), 'a', "a").await;
    // It logs its new address: members of a later term than the first ones.
    let addr = addr_of('z').to_string();
    let moved = Member {
        addr,
        ..member('a')
    };
    voter.raft.initialize(vec![moved]).await.unwrap();
    let applied = || voter.server.state.applied().unwrap().at;
    let has_moved = || {
        let is_applied = |(term, index)| term > 0 && applied() >= Some(LogPosition { term, index });
        members_at(&voter).is_some_and(is_applied)
    };
    until("it has applied its new address", has_moved).await;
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
async fn voter_does_not_stay_because_it_has_logged_the_very_entry_that_is_named() {
    let voter = Voter::start(&new_net(), 'a', "abc").await;
    let members = "abc".chars().map(member).collect();
    voter.raft.initialize(members).await.unwrap();
    until("it is logged", || members_at(&voter).is_some()).await;
    let (term, index) = members_at(&voter).unwrap();
    assert!(!voter.server.is_member_since(position(term, index)));
}
