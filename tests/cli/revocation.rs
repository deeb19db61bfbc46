//! `once tickets revoke` with a name that may be misspelled.

use crate::support::once::Cluster;
use crate::voter::Voter;

#[apply(test_case!)]
fn unused_name_is_revoked_but_is_no_success() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    let issue = format!(
        "once ticket --name wbe {} --secret-file secret",
        voter.voters
    );
    lab.script(&format!("{issue} > unused")).expect(0);

    let failed = lab.once("tickets revoke wbe");
    assert!(failed.err.contains("revoked nevertheless"), "{failed:?}");
    assert_eq!(failed.expect(1), "");

    lab.once("--ticket-file unused list").expect(69);
}

/// A short command may connect only to a follower.
#[apply(test_case!)]
fn name_that_was_just_used_for_the_first_time_is_a_success() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;

    for number in 0..8 {
        let voters = &cluster.voters;
        let issue = format!("ticket --name web-{number} --voters {voters} --secret-file secret");
        lab.write_private("new", &lab.once(&issue).expect(0));

        lab.once(&format!("--ticket-file new run {number} -- true"))
            .expect(0);
        lab.once(&format!("tickets revoke web-{number}")).expect(0);
    }
}
