//! Tests what `once inspect` reads from the rows of jobs.

use super::super::JobStep;
use super::model::{JobFixture, namespace, spec};
use crate::engine::state_machine::entries::Removals;
use crate::engine::state_machine::task::Policy;

#[test]
fn removals_have_the_version_of_the_last_deletion() {
    let mut fixture = JobFixture::with_job(spec(Policy::AtMostOnce, true));
    assert_eq!(fixture.submit(1, JobStep::Delete).refusal, None);

    let removals = Removals::read(&fixture.state, namespace()).unwrap();
    assert_eq!(removals.last_at.as_u64(), fixture.version);
}
