//! `--relay` where no relay can be used. tests/system/relay.rs has a real one.

use crate::support::once::Lab;

#[apply(test_case!)]
fn relay_is_refused_when_it_is_invalid_or_has_no_cluster() {
    let lab = Lab::new();
    for (line, message) in [
        ("once serve --relay relay.test:3340", "invalid relay URL"),
        ("ONCE_RELAY=relay.test once list", "invalid relay URL"),
        (
            "once --relay http://relay.test run a -- echo ran",
            "no ticket",
        ),
        (
            "ONCE_RELAY=http://relay.test once lock a -- echo ran",
            "no ticket",
        ),
        ("ONCE_RELAY=http://relay.test koncli once list", "no ticket"),
    ] {
        let refused = lab.script(line);
        assert!(refused.err.contains(message), "{line}: {refused:?}");
        assert_eq!(refused.expect(64), "");
    }
    let unset = lab.script("ONCE_RELAY= once run a -- echo ran");
    assert_eq!(unset.expect(0), "ran\n");
}

#[apply(test_case!)]
fn ticket_omits_the_relay_and_warns() {
    let lab = Lab::new();
    lab.once("secret --out secret").expect(0);
    let plain = lab.once("ticket --secret-file secret").expect(0);
    let relayed = lab.once("ticket --secret-file secret --relay http://relay.test");
    assert!(relayed.err.contains("does not contain"), "{relayed:?}");
    assert_eq!(relayed.expect(0), plain);
}
