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
