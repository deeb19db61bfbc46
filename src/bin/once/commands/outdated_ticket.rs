//! Compares the voters that a ticket names with the cluster's members.
//!
//! A client finds its cluster only through its ticket. An outdated ticket keeps working while one of
//! its voters responds, so it would otherwise decay unnoticed as machines are replaced.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use raft_once::admin::{MemberRole, MemberStatus};
use raft_once::internal::ReportedFault;

/// Returns a warning if the ticket names a voter that is no member, or an IP address that no member
/// has. A host name is not compared, because it can lead to a new machine.
pub(super) fn warning(
    ticket_voters: &BTreeSet<(String, String)>,
    members: &[MemberStatus],
) -> Option<String> {
    let addresses: Vec<SocketAddr> = members
        .iter()
        .filter_map(|member| member.addr.parse().ok())
        .collect();

    // A sole voter grows with a ticket that already names the new voters.
    let mut roles = members.iter().map(|member| member.role);
    let may_be_growing = !roles.any(|role| role == MemberRole::Voter);

    let outdated = ticket_voters.iter().filter_map(|(name, addr)| {
        let Some(member) = members.iter().find(|member| member.name == *name) else {
            return (!may_be_growing).then(|| format!("{name}, which is no member"));
        };

        // The list has the address of the lost disk, and the ticket may have its replacement's.
        if member.fault() == Some(ReportedFault::NoData) {
            return None;
        }

        // A restored voter has no address in the list until it has published one.
        if member.addr.is_empty() {
            return None;
        }

        let is_unused = !addresses.contains(&addr.parse().ok()?);
        is_unused.then(|| format!("{name} at {addr}, an address that no member has"))
    });
    let outdated: Vec<String> = outdated.collect();
    if outdated.is_empty() {
        return None;
    }

    Some(format!(
        "this ticket names {}; unless that is intended, replace the tickets with `once ticket`, \
         preferably with host names",
        outdated.join(", and ")
    ))
}

#[cfg(test)]
mod tests {
    use raft_once::internal::fixtures::member;

    use super::*;

    /// Returns the warning in a cluster whose only member is `a` at `[::1]:7400`.
    fn warning_for(name: &str, addr: &str) -> Option<String> {
        let mut a = member("a", None);
        a.addr = "[::1]:7400".into();
        warning(&BTreeSet::from([(name.into(), addr.into())]), &[a])
    }

    #[test]
    fn host_names_and_other_spellings_of_an_address_are_current() {
        assert_eq!(warning_for("a", "a.example:7400"), None);
        assert_eq!(warning_for("a", "[0:0:0:0:0:0:0:1]:7400"), None);
    }

    #[test]
    fn address_of_a_voter_that_awaits_its_replacement_is_not_compared() {
        let empty = member("a", Some("its data directory is empty"));
        let ticket = BTreeSet::from([("a".into(), "127.0.0.2:7400".into())]);
        assert_eq!(warning(&ticket, &[empty]), None);
    }

    #[test]
    fn voter_that_has_yet_to_publish_its_address_is_not_compared() {
        let mut restored = member("a", None);
        restored.addr.clear();
        let ticket = BTreeSet::from([("a".into(), "127.0.0.1:7400".into())]);
        assert_eq!(warning(&ticket, &[restored]), None);
    }

    #[test]
    fn future_voters_of_a_sole_voter_are_not_named() {
        let mut a = member("a", None);
        a.role = MemberRole::Leader;
        let ticket = BTreeSet::from([("b".into(), "b.example:7400".into())]);
        assert_eq!(warning(&ticket, &[a]), None);
    }

    #[test]
    fn former_voters_and_addresses_are_named() {
        let moved = warning_for("a", "[::1]:7401").unwrap();
        assert!(moved.contains("a at [::1]:7401, an address"), "{moved}");

        let removed = warning_for("b", "b.example:7400").unwrap();
        assert!(removed.contains("b, which is no member"), "{removed}");
    }
}
