use super::*;

fn list(voters: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |&(name, addr): &(&str, &str)| (name.to_owned(), addr.to_owned());
    voters.iter().map(owned).collect()
}

fn abc() -> VoterList {
    VoterList::new(list(&[("a", "h:1"), ("b", "h:2"), ("c", "h:3")])).unwrap()
}

fn error_for(voters: &[(&str, &str)]) -> String {
    VoterList::new(list(voters)).unwrap_err().to_string()
}

fn numbered(count: usize) -> Vec<(String, String)> {
    (0..count)
        .map(|n| (format!("v{n}"), format!("h:{n}")))
        .collect()
}

#[test]
fn voters_are_sorted_by_name() {
    let voter_list = VoterList::new(list(&[("c", "h:3"), ("a", "h:1"), ("b", "h:2")])).unwrap();
    assert_eq!(voter_list, abc());
    let names: Vec<_> = voter_list.names().into_iter().collect();
    assert_eq!(names, ["a", "b", "c"]);
}

#[test]
fn one_three_and_five_voters_are_accepted() {
    for count in [1, 3, 5] {
        let voter_list = VoterList::new(numbered(count)).unwrap();
        assert_eq!(voter_list.voters().len(), count);
    }
}

#[test]
fn invalid_sizes_are_rejected_with_reason() {
    let text = |count| VoterList::new(numbered(count)).unwrap_err().to_string();
    assert!(text(0).contains("is empty"));
    assert!(text(2).contains("list of 2 voters tolerates no more failures than one of 1"));
    assert!(text(4).contains("list of 4 voters tolerates no more failures than one of 3"));
    assert!(text(6).contains("list of 6 voters is too large"));
    assert!(text(7).contains("the disks of 4 voters"));
}

#[test]
fn invalid_names_are_rejected_with_reason() {
    assert!(error_for(&[("", "h:1")]).contains("empty name"));
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    assert!(error_for(&[(&long, "h:1")]).contains("longer than 64 bytes"));
    assert!(VoterList::new(list(&[(&long[1..], "h:1")])).is_ok());
    let twice = [("a", "h:1"), ("b", "h:2"), ("a", "h:3")];
    assert!(error_for(&twice).contains("two voters are called \"a\""));
}

#[test]
fn network_name_must_be_1_to_64_bytes() {
    assert!(check_network_name("orders").is_ok());
    assert!(check_network_name(&"n".repeat(64)).is_ok());
    for bad in [String::new(), "n".repeat(65)] {
        let error = check_network_name(&bad).unwrap_err().to_string();
        assert!(error.contains("1 to 64 bytes"), "{error}");
    }
}

#[test]
fn duplicate_address_is_rejected_in_any_spelling() {
    for (first, second) in [
        ("host:7", "host:7"),
        ("host:7", "HOST:07"),
        ("[::1]:7", "[0:0:0:0:0:0:0:1]:7"),
    ] {
        let text = error_for(&[("a", first), ("b", "other:1"), ("c", second)]);
        assert!(
            text.contains("\"a\" and \"c\" have the same address"),
            "{text}"
        );
    }
}

#[test]
fn invalid_addresses_are_rejected_with_reason() {
    let long = format!("{}:1", "h".repeat(HOST_BYTES_MAX + 1));
    for (addr, reason) in [
        ("", "has no port"),
        ("host", "has no port"),
        ("host:", "has no port"),
        (":80", "has no host"),
        ("host:65536", "not a number from 0 to 65535"),
        ("host:-1", "not a number from 0 to 65535"),
        ("host:+1", "not a number from 0 to 65535"),
        ("host:http", "not a number from 0 to 65535"),
        ("::1:80", "without brackets"),
        ("http://host:80", "without brackets or two ports"),
        ("[::1:80", "not an IPv6 address"),
        ("[host]:80", "not an IPv6 address"),
        ("[::1]x:80", "not an IPv6 address"),
        ("a host:80", "character that no host name has"),
        ("a..b:80", "empty part"),
        (".:80", "empty part"),
        ("10.0.0.300:80", "not an IPv4 address"),
        ("1234:80", "not an IPv4 address"),
        (&long, "longer than 253 bytes"),
    ] {
        let text = error_for(&[("a", addr)]);
        assert!(
            text.contains(reason) && text.contains("write host:port"),
            "{addr}: {text}"
        );
    }
    for addr in [
        "host:0",
        "a-b_c.example.:65535",
        "10.0.0.1:7400",
        "[::1]:1",
        "[fe80::1%2]:1",
    ] {
        assert!(VoterList::new(list(&[("a", addr)])).is_ok(), "{addr}");
    }
}
