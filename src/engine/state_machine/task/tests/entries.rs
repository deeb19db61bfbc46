//! Tests what `once inspect` reads from the rows of tasks.

use super::super::fixture::*;
use super::super::*;
use crate::engine::state_machine::entries::{EntryRow, Removals};

/// `once inspect` relies on this to tell a deleted task from one that a history never had.
#[test]
fn audit_history_counts_as_complete_until_it_is_full() {
    let removals = |fixture: &TaskFixture| Removals::read(&fixture.state, namespace()).unwrap();
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);

    while fixture.history().len() < HISTORY_MAX {
        assert_eq!(removals(&fixture).audited_since, Version::ZERO);

        let mut reset = fixture.command(0, TaskStep::Reset);
        reset.id = ClaimId(u128::from(fixture.version).to_be_bytes());
        assert_eq!(fixture.apply(&reset).refusal, None);
    }

    let oldest = fixture.history()[0].version;
    assert_eq!(removals(&fixture).audited_since, oldest);
}

#[test]
fn origin_of_an_entry_is_the_claim_that_created_its_task() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);

    let entry = EntryRow::Task(Box::new(fixture.task().unwrap()));
    assert_eq!(entry.origin(), Some(id(1)));
}

#[test]
fn removals_have_the_version_of_the_last_deletion() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);
    assert_eq!(fixture.submit(2, TaskStep::Delete).refusal, None);

    let removals = Removals::read(&fixture.state, namespace()).unwrap();
    assert_eq!(removals.last_at.as_u64(), fixture.version);
}

#[test]
fn entry_of_a_finished_task_expires() {
    let mut fixture = TaskFixture::default();
    fixture.claim(1, Policy::AtMostOnce);
    fixture.finish(1, true);

    let entry = EntryRow::Task(Box::new(fixture.task().unwrap()));
    assert!(!entry.is_expired(0));
    assert!(entry.is_expired(3_600_000));
}
