//! Secrets, tickets and tokens, as shells write them and editors save them.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::once::Lab;
use crate::voter::Voter;

const ADD_MARK: &str = r"printf '\357\273\277' | cat -";

fn mode(lab: &Lab, name: &str) -> u32 {
    fs::metadata(lab.path(name)).unwrap().permissions().mode() & 0o777
}

#[apply(test_case!)]
fn redirected_credential_is_closed_to_others_but_not_to_a_chosen_group() {
    let voter = Voter::with_http("");
    let lab = &voter.lab;
    for line in [
        "secret",
        "ticket --secret-file secret",
        "kubeconfig --data-dir data",
        "page --with-token --data-dir data",
    ] {
        let written = lab.script(&format!("rm -f out; umask 022; once {line} > out"));
        assert_eq!((written.code, &*written.err), (Some(0), ""), "{line}");
        assert_eq!(mode(lab, "out"), 0o600, "{line}");

        lab.script(&format!("chmod 640 out; once {line} > out"))
            .expect(0);
        assert_eq!(mode(lab, "out"), 0o640, "{line}");
    }
}

#[apply(test_case!)]
fn secret_with_a_byte_order_mark_is_refused() {
    let lab = Lab::new();
    let setup = format!(
        "umask 077; once secret > clean; {ADD_MARK} clean > marked; iconv -t UTF-16 clean > wide"
    );
    lab.script(&setup).expect(0);

    for line in [
        "once ticket --secret-file marked",
        "once ticket --secret-file wide",
        "once ticket --secret-file clean --other-secret-file marked",
        "ONCE_SECRET=$(cat marked) once ticket",
    ] {
        let refused = lab.script(line);
        assert!(refused.err.contains("byte-order mark"), "{refused:?}");
        refused.expect(64);
    }
}

#[apply(test_case!)]
fn ticket_in_utf_16_is_read() {
    let voter = Voter::start(":", "");
    let script = "umask 077; iconv -t UTF-16 ticket > wide; once --ticket-file wide status";
    voter.lab.script(script).expect(0);
}

#[apply(test_case!)]
fn token_with_a_byte_order_mark_is_the_same_token() {
    let voter = Voter::with_http_after(&format!("{ADD_MARK} token > new; mv new token"), "");
    let response = voter.connect().request("PUT /api/cells/a", "1");
    assert_eq!(response.status, 200);
}
