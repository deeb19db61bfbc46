//! `once tickets revoke` with a name that may be misspelled.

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
