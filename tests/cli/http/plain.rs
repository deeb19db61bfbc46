//! `ONCE_HTTP_PLAIN`: a voter that other hosts can reach serves them plain HTTP only if its
//! operator has said so.

use crate::support::once::Lab;

#[apply(test_case!)]
fn voter_off_loopback_does_not_start_until_the_operator_has_chosen() {
    for line in [
        "once serve --http 0.0.0.0:0",
        "ONCE_HTTP='[::]:0' ONCE_HTTP_PLAIN= once serve",
    ] {
        let lab = Lab::new();
        let refused = lab.script(line);

        for way in [
            "--http-cert-file",
            "ONCE_HTTP_PLAIN=refuse",
            "ONCE_HTTP_PLAIN=allow",
        ] {
            assert!(refused.err.contains(way), "{refused:?}");
        }
        refused.expect(64);
        assert!(!lab.path("state").exists(), "it has created files");
    }
}

#[apply(test_case!)]
fn unknown_value_is_refused_with_the_two_that_exist() {
    let refused = Lab::new().script("ONCE_HTTP_PLAIN=true once serve --http 0.0.0.0:0");
    assert!(refused.err.contains("allow or refuse"), "{refused:?}");
    refused.expect(64);
}

/// Runs in a network namespace, in which loopback also has an address that is not a loopback one.
#[cfg(target_os = "linux")]
const WRITES_WITH_A_TICKET: &str = r#"
ip link set lo up; ip addr add 192.0.2.1/32 dev lo
once serve --http 0.0.0.0:7402 --empty-disk bootstrap 2> log & voter=$!
once page > /dev/null
ticket=$(once ticket)
for url in http://127.0.0.1 http://192.0.2.1 https://192.0.2.1; do
    curl -sk --noproxy '*' -o /dev/null -w '%{http_code} ' -H "Authorization: Bearer $ticket" \
        -X PUT -d 1 $url:7402/api/cells/seed
done
kill -9 $voter
"#;

#[cfg(target_os = "linux")]
#[apply(test_case!)]
#[requires(CURL, NETWORK_NAMESPACES)]
fn choice_applies_only_to_plain_http_from_other_hosts() {
    for (choice, expected) in [("allow", "200 200 200 "), ("refuse", "200 400 200 ")] {
        let lab = Lab::new();
        lab.write_private("requests", WRITES_WITH_A_TICKET);

        let line = format!("ONCE_HTTP_PLAIN={choice} unshare --net sh requests");
        assert_eq!(lab.script(&line).expect(0), expected, "{choice}");
    }
}
