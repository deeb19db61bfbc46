//! Chooses the one action with which `once status` ends.
//!
//! Other messages defer to it, because the remedy for a refused disk depends on the whole cluster:
//! only a Raft leader can replace a voter. Without one, the refused directories may hold the only
//! copies of acknowledged values.
//!
//! Invariant: no step destroys data, so a step is also safe if the cluster has changed since.

use raft_once::internal::{RECOVERY_ADVICE, ReportedFault};

/// What an operator must know about a voter. The variants are ordered by urgency: if there is a
/// leader, the voter with the earliest variant is repaired first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    /// It has stopped because it decided other values than the leader.
    Diverged,
    /// Its disk is an old copy, or belongs to another cluster.
    Refused,
    /// It runs with an empty data directory.
    NoData,
    /// It is down or out of reach, and may still have its data.
    Unreachable,
    /// It still votes, but its state is corrupt.
    Corrupt,
    /// It runs, but does not admit this client, for example at its limit of observers.
    Rejecting,
    /// It votes, although it may be slow or behind.
    Voting,
}

impl Condition {
    /// Returns the condition of a voter with this error, if the error is about its data.
    pub(super) fn of_data_error(error: &str) -> Option<Self> {
        match ReportedFault::parse(error) {
            ReportedFault::Diverged => Some(Self::Diverged),
            ReportedFault::RefusedDisk => Some(Self::Refused),
            ReportedFault::NoData => Some(Self::NoData),
            _ => None,
        }
    }

    fn is_refused(self) -> bool {
        matches!(self, Self::Diverged | Self::Refused)
    }
}

/// A voter's name and condition.
pub(super) type Voter<'a> = (&'a str, Condition);

/// Returns the next step in a cluster whose leader responds, if it needs one.
pub(super) fn with_leader(voters: &[Voter<'_>]) -> Option<String> {
    let &(name, condition) = voters.iter().min_by_key(|(_, condition)| *condition)?;
    let confirm = format!("run `once members replace {name}`");
    let replace = format!("move its data directory aside, start it again, and {confirm}");

    match condition {
        Condition::Diverged => Some(format!(
            "stop {name}, {replace}; then restart the applications. To continue with the values of \
             {name} instead, {RECOVERY_ADVICE}"
        )),
        // No other voter has the data.
        Condition::Corrupt if voters.len() == 1 => Some(RECOVERY_ADVICE.into()),
        Condition::Refused | Condition::Corrupt => Some(format!("stop {name}, {replace}")),
        // Only that voter knows whether it runs on temporary storage, in place of a disk that the
        // command would retire.
        Condition::NoData => Some(format!(
            "read the log of {name}, and first repair any fault that it names, such as a missing \
             volume. If the original disk of {name} is lost, {confirm}"
        )),
        Condition::Unreachable => Some(format!(
            "start {name}, or repair its connection. If other voters were restored from copies, \
             first save its data with `once backup --data-dir`. If it cannot start with its data, \
             {replace}"
        )),
        Condition::Rejecting | Condition::Voting => None,
    }
}

/// What else is known about a cluster in which no leader responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The voters that respond have no data.
    Bootstrapping,
    /// The status shows a broken link or a stalled disk.
    Shown,
    Unknown,
}

/// Returns the next step in a cluster in which no leader responds, unless the status has already
/// said what to repair.
pub(super) fn without_leader(voters: &[Voter<'_>], cause: Cause) -> Option<String> {
    let names_of = |matches: fn(Condition) -> bool| -> Vec<&str> {
        let matching = voters.iter().filter(|(_, condition)| matches(*condition));
        matching.map(|(name, _)| *name).collect()
    };
    let refused = names_of(Condition::is_refused);
    let empty = names_of(|condition| condition == Condition::NoData);
    let unreachable = names_of(|condition| condition == Condition::Unreachable);

    let rejecting = names_of(|condition| condition == Condition::Rejecting);
    let connected =
        names_of(|condition| matches!(condition, Condition::Voting | Condition::Corrupt));

    // A refused disk proves that the cluster has existed, so voters that wait to bootstrap it have
    // lost their data.
    let may_have_data = if cause == Cause::Bootstrapping && !refused.is_empty() {
        unreachable.len()
    } else {
        voters.len() - refused.len() - empty.len()
    };

    let quorum = voters.len() / 2 + 1;
    if may_have_data < quorum {
        Some(RECOVERY_ADVICE.into())
    } else if let Some(name) = rejecting.first()
        && connected.is_empty()
    {
        Some(format!(
            "follow the advice in the row of {name}, which is running but refuses this client"
        ))
    } else if unreachable.is_empty() {
        // A learner and a retired disk answer under a voter's name, and only a leader could tell
        // them from that voter.
        (cause == Cause::Unknown).then(|| {
            format!(
                "wait a minute, and run `once status` again. If there is still no leader, some \
                 voters may have no vote, because their replacement is unfinished or they run on \
                 directories that were replaced. Start each voter on the directory with which it \
                 last voted; if most of those are lost, {RECOVERY_ADVICE}"
            )
        })
    } else {
        // Any voter that responds would have named the current members.
        let ticket = if unreachable.len() == voters.len() {
            " If the voters have moved or were replaced, this ticket is outdated: make a new one \
             with `once ticket`."
        } else {
            ""
        };
        Some(format!(
            "start {}, or repair the network.{ticket} If no quorum can start with its data, \
             {RECOVERY_ADVICE}",
            unreachable.join(" and ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{Corrupt, Diverged, NoData, Refused, Rejecting, Unreachable, Voting};
    use super::*;

    fn named(conditions: &[Condition]) -> Vec<Voter<'static>> {
        let names = ["a", "b", "c", "d", "e"].into_iter();
        names.zip(conditions.iter().copied()).collect()
    }

    #[test]
    fn leader_repairs_a_missing_voter_before_a_corrupt_one_is_stopped() {
        for (conditions, start) in [
            (&[Voting, Voting, Refused][..], "stop c, move its data"),
            (&[Diverged, Voting, Voting], "stop a, move its data"),
            (&[Voting, Corrupt, Voting], "stop b, move its data"),
            (&[Voting, Corrupt, Unreachable], "start c"),
            (&[Voting, Corrupt, NoData], "read the log of c"),
            (&[Corrupt], RECOVERY_ADVICE),
        ] {
            let step = with_leader(&named(conditions)).unwrap();
            assert!(step.starts_with(start), "{conditions:?}: {step}");
        }
        assert_eq!(with_leader(&named(&[Voting; 3])), None);
    }

    #[test]
    fn recovery_is_advised_only_if_no_quorum_can_have_its_data() {
        use Cause::{Bootstrapping, Shown, Unknown};

        for (conditions, cause, start) in [
            ([Refused, Refused, Voting], Unknown, RECOVERY_ADVICE),
            ([Diverged, NoData, Unreachable], Unknown, RECOVERY_ADVICE),
            ([Voting, Refused, Unreachable], Unknown, "start c,"),
            (
                [Voting, Unreachable, Unreachable],
                Unknown,
                "start b and c,",
            ),
            ([Voting, Voting, Unreachable], Bootstrapping, "start c,"),
            ([Voting, Voting, Refused], Bootstrapping, RECOVERY_ADVICE),
            ([Voting, Voting, Refused], Unknown, "wait a minute"),
            ([Voting, Rejecting, Unreachable], Unknown, "start c,"),
            ([Unreachable, Rejecting, Rejecting], Unknown, "follow"),
        ] {
            let step = without_leader(&named(&conditions), cause).unwrap();
            assert!(step.starts_with(start), "{conditions:?}: {step}");
            assert!(!step.contains("members replace"), "{conditions:?}: {step}");
        }

        for cause in [Bootstrapping, Shown] {
            assert_eq!(without_leader(&named(&[Voting; 3]), cause), None);
        }
    }
}
