//! Interprets what another voter reports about a third one.
//!
//! `MemberStatus::error` and `BrokenLink::reason` travel as text, and their messages are released
//! formats that cannot gain a field. This is the only place that looks into that text, so the
//! phrases below must stay in the messages of every release.

/// Begins the leader's report of a member that lags.
pub(crate) const CATCHING_UP: &str = "it catches up";

/// Begins a member's own report that it lags.
pub(crate) const BEHIND: &str = "catching up";

/// Part of the message of `Retirement::Diverged`.
const DIVERGED: &str = "this voter has diverged";

/// Part of the messages of `Retirement::OldCopy` and `Refusal::RolledBack`.
const OLD_COPY: &str = "is an old copy";

/// Part of the message of `Refusal::NetworkMismatch`.
const OTHER_CLUSTER: &str = "belong to different clusters";

/// Begins the report of a voter that runs without its data.
pub(super) const NO_DATA: &str = "its data directory is empty";

/// Begins the message of `LinkError::Refused`.
const REFUSED: &str = "refused: ";

/// Part of the message of `LinkError::Unresponsive`.
const NO_ANSWER: &str = "no answer";

/// The kind of fault that a report about a voter describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportedFault {
    CatchingUp,
    /// The voter has stopped because it decided other values than the leader.
    Diverged,
    /// The voter is refused, because its disk is an old copy or belongs to another cluster.
    RefusedDisk,
    /// The voter runs with an empty data directory.
    NoData,
    /// The voter runs, but refuses the reporting node for a reason other than a disk.
    Rejecting,
    /// No packet has come back from the voter.
    NoAnswer,
    Other,
}

impl ReportedFault {
    pub fn parse(text: &str) -> Self {
        if text.starts_with(CATCHING_UP) || text.starts_with(BEHIND) {
            Self::CatchingUp
        } else if text.contains(DIVERGED) {
            Self::Diverged
        } else if text.contains(OLD_COPY) || text.contains(OTHER_CLUSTER) {
            Self::RefusedDisk
        } else if text.starts_with(NO_DATA) {
            Self::NoData
        } else if text.starts_with(REFUSED) {
            Self::Rejecting
        } else if text.contains(NO_ANSWER) {
            Self::NoAnswer
        } else {
            Self::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::peer::contacts::LinkError;
    use crate::engine::peer::{Refusal, Retirement};
    use crate::id::NetworkId;

    #[test]
    fn messages_of_this_release_are_recognized() {
        let parse = |error: LinkError| ReportedFault::parse(&error.to_string());
        let unresponsive = LinkError::Unresponsive { addr: "h:1".into() };

        assert_eq!(parse(unresponsive), ReportedFault::NoAnswer);
        assert_eq!(
            parse(LinkError::Retired(Retirement::Diverged)),
            ReportedFault::Diverged
        );

        let full = Refusal::TooManyObservers { links_max: 1 };
        assert_eq!(parse(full.into()), ReportedFault::Rejecting);

        let (actual, expected) = (1, 2);
        let (theirs, ours) = (NetworkId([1; 16]), NetworkId([2; 16]));
        for refused in [
            LinkError::Retired(Retirement::OldCopy),
            LinkError::Refused(Refusal::RolledBack { actual, expected }),
            LinkError::Refused(Refusal::NetworkMismatch { theirs, ours }),
        ] {
            assert_eq!(parse(refused), ReportedFault::RefusedDisk);
        }

        for start in [CATCHING_UP, BEHIND] {
            let report = format!("{start}: 5 log entries behind");
            assert_eq!(ReportedFault::parse(&report), ReportedFault::CatchingUp);
        }
    }
}
