//! Hand-written histories that each check must accept or reject.

use super::super::{Checked, History, Violation};

/// Checks a history given as lines. A line may omit `client 1 cell 0`.
fn check(lines: &[&str]) -> Result<Checked, Violation> {
    let lines = lines.iter().map(|line| match line.split_once(' ') {
        Some((times, operation)) if !operation.starts_with("client") => {
            format!("{times} client 1 cell 0 {operation}\n")
        }
        _ => format!("{line}\n"),
    });
    History::from_lines(&lines.collect::<String>())
        .unwrap()
        .check()
}

macro_rules! assert_violation {
    ($kind:ident, $lines:expr) => {
        let verdict = check(&$lines);
        assert!(
            matches!(verdict, Err(Violation::$kind { .. })),
            "{verdict:?}"
        );
    };
}

#[test]
fn valid_history_is_accepted_and_counted() {
    let checked = check(&[
        "1..2 client 1 cell 0 read_linearizable: saw nothing at 0",
        "3..10 client 1 cell 0 claim 10: won at 2",
        "4..11 client 2 cell 0 write 20: acknowledged at 3",
        "5..12 client 3 cell 0 claim 30: lost to 10",
        "6..6 client 3 cell 0 read: saw nothing at 0",
        "7.. client 4 cell 0 write 40: unclear",
        "8..13 client 5 cell 0 get_or_init 50: saw 10 at 2",
        "9..13 client 5 cell 0 wait: saw 10 at 2",
        "14..14 client 3 cell 0 read: saw 10 at 3",
        "15..15 client 6 cell 0 read: saw nothing at 1",
        "16..17 client 1 cell 1 write 60: acknowledged at 1",
        "18.. client 1 cell 2 write 70: unclear",
    ]);
    let expected = Checked {
        operations: 9,
        observations: 3,
        acknowledged: 2,
        unclear: 2,
        won: 1,
        lost: 1,
        cells: 3,
        cells_decided: 2,
    };
    assert_eq!(checked, Ok(expected));
}

#[test]
fn empty_history_is_accepted() {
    assert_eq!(check(&[]), Ok(Checked::default()));
}

#[test]
fn cells_are_checked_independently() {
    let history = [
        "1..2 client 1 cell 0 claim 10: won at 1",
        "1..2 client 1 cell 1 claim 20: won at 1",
        "3..4 client 1 cell 2 read_linearizable: saw nothing at 0",
    ];
    assert_eq!(check(&history).map(|checked| checked.cells), Ok(3));
    // A value proposed for another cell is not valid here.
    assert_violation!(
        Validity,
        [
            history[0],
            history[1],
            "3..4 client 1 cell 2 read_linearizable: saw 10 at 1"
        ]
    );
}

#[test]
fn impossible_response_is_malformed() {
    assert_violation!(Malformed, ["2..1 claim 10: won at 1"]);
    assert_violation!(Malformed, ["1..2 write 10: won at 1"]);
    assert_violation!(Malformed, ["1..2 write 10: lost to 11"]);
    assert_violation!(Malformed, ["1..2 claim 10: acknowledged at 1"]);
    assert_violation!(Malformed, ["1..2 claim 10: saw 10 at 1"]);
    assert_violation!(Malformed, ["1..2 get_or_init 10: lost to 11"]);
    assert_violation!(Malformed, ["1..2 get_or_init 10: saw nothing at 1"]);
    assert_violation!(Malformed, ["1..2 wait: saw nothing at 1"]);
    assert_violation!(Malformed, ["1..2 read: won at 1"]);
    assert_violation!(
        Malformed,
        ["1..2 write 10: acknowledged at 1", "3.. claim 10: unclear"]
    );
}

#[test]
fn value_seen_before_its_proposal_violates_validity() {
    assert_violation!(Validity, ["1..2 read_linearizable: saw 10 at 1"]);
    assert_violation!(Validity, ["1..1 read: saw 10 at 1"]);
    assert_violation!(Validity, ["1..2 claim 11: lost to 10"]);
    let early = ["1..1 read: saw 10 at 1", "2..3 claim 10: won at 1"];
    assert_violation!(Validity, early);
    // A proposal counts even if it never returned.
    let unclear = ["1.. write 10: unclear", "2..2 read: saw 10 at 1"];
    assert_eq!(check(&unclear).map(|checked| checked.unclear), Ok(1));
}

#[test]
fn two_winners_are_rejected() {
    assert_violation!(
        Winners,
        ["1..3 claim 10: won at 1", "2..4 claim 20: won at 2"]
    );
    assert_violation!(
        Winners,
        ["1..3 claim 10: won at 1", "2..4 get_or_init 20: won at 1"]
    );
}

#[test]
fn losing_to_own_value_is_rejected() {
    assert_violation!(Winners, ["1..3 claim 10: lost to 10"]);
}

#[test]
fn two_observed_values_violate_agreement() {
    let proposed = ["1.. write 10: unclear", "2.. write 20: unclear"];
    for other in [
        "5..6 read: saw 20 at 1",
        "5..6 read_linearizable: saw 20 at 1",
        "5..6 wait: saw 20 at 1",
        "3..6 claim 30: lost to 20",
        "3..6 claim 30: won at 1",
        "3..6 get_or_init 30: saw 20 at 1",
    ] {
        assert_violation!(
            Agreement,
            [proposed[0], proposed[1], "3..4 read: saw 10 at 1", other]
        );
    }
}

#[test]
fn winner_may_observe_its_value_like_a_reader() {
    let own = ["1..2 get_or_init 10: saw 10 at 1"];
    assert_eq!(check(&own).map(|checked| checked.cells_decided), Ok(1));
}

#[test]
fn empty_read_after_value_on_same_handle_violates_stability() {
    for earlier in [
        "1..4 client 1 cell 0 claim 10: won at 1",
        "1..4 client 1 cell 0 write 10: acknowledged at 1",
        "1..4 client 1 cell 0 get_or_init 10: won at 1",
    ] {
        let empty = "5..5 client 1 cell 0 read: saw nothing at 1";
        assert_violation!(Stability, [earlier, empty]);
        // A concurrent read may have come first.
        let concurrent = "4..5 client 1 cell 0 read: saw nothing at 1";
        assert!(check(&[earlier, concurrent]).is_ok());
        // Another handle may lag.
        let other_handle = "5..5 client 2 cell 0 read: saw nothing at 0";
        assert!(check(&[earlier, other_handle]).is_ok());
    }
    for earlier in [
        "2..4 client 1 cell 0 read: saw 10 at 1",
        "2..4 client 1 cell 0 wait: saw 10 at 1",
        "2..4 client 1 cell 0 claim 20: lost to 10",
    ] {
        assert_violation!(
            Stability,
            [
                "1.. client 2 cell 0 write 10: unclear",
                // The earliest response counts.
                "2..9 client 1 cell 0 wait: saw 10 at 1",
                earlier,
                "5..5 client 1 cell 0 read: saw nothing at 1"
            ]
        );
    }
}

#[test]
fn empty_linearizable_read_after_acknowledged_write_is_rejected() {
    assert_violation!(
        Linearizability,
        [
            "1..2 client 1 cell 0 write 10: acknowledged at 1",
            "3..4 client 2 cell 0 read_linearizable: saw nothing at 0"
        ]
    );
    let overlapping = [
        "1..3 client 1 cell 0 write 10: acknowledged at 1",
        "2..4 client 2 cell 0 read_linearizable: saw nothing at 0",
    ];
    assert!(check(&overlapping).is_ok());
    // Equal return and invocation times count as concurrent.
    let touching = [
        "1..3 client 1 cell 0 write 10: acknowledged at 1",
        "3..4 client 2 cell 0 read_linearizable: saw nothing at 0",
    ];
    assert!(check(&touching).is_ok());
}

#[test]
fn empty_linearizable_read_after_observed_value_is_rejected() {
    for observation in [
        "2..3 client 2 cell 0 claim 20: lost to 10",
        "3..3 client 2 cell 0 read: saw 10 at 1",
        "2..3 client 2 cell 0 wait: saw 10 at 1",
        "2..3 client 2 cell 0 read_linearizable: saw 10 at 1",
    ] {
        assert_violation!(
            Linearizability,
            [
                "1..9 client 1 cell 0 claim 10: won at 1",
                observation,
                "4..5 client 3 cell 0 read_linearizable: saw nothing at 0"
            ]
        );
    }
}

#[test]
fn winner_invoked_after_acknowledged_write_is_rejected() {
    assert_violation!(
        Linearizability,
        [
            "1..2 client 1 cell 0 write 10: acknowledged at 1",
            "3..4 client 2 cell 0 claim 20: won at 2"
        ]
    );
    assert_violation!(
        Linearizability,
        [
            "1..2 client 1 cell 0 write 10: acknowledged at 1",
            "3.. client 2 cell 0 write 20: unclear",
            "4..5 client 1 cell 0 read_linearizable: saw 20 at 3"
        ]
    );
}

#[test]
fn indeterminate_write_may_win_after_its_timeout() {
    let late = [
        "1..2 client 1 cell 0 write 10: unclear",
        "3..4 client 2 cell 0 read_linearizable: saw nothing at 0",
        "5..6 client 2 cell 0 claim 20: lost to 10",
        "7..8 client 2 cell 0 read_linearizable: saw 10 at 1",
    ];
    assert!(check(&late).is_ok());
}

#[test]
fn indeterminate_read_imposes_no_constraint() {
    let unclear = [
        "1..2 client 1 cell 0 write 10: acknowledged at 1",
        "3..4 client 2 cell 0 read_linearizable: unclear",
        "5.. client 2 cell 0 wait: unclear",
    ];
    assert!(check(&unclear).is_ok());
}

#[test]
fn violation_names_check_cell_and_operations() {
    let Err(violation) = check(&[
        "1..2 client 1 cell 7 write 10: acknowledged at 1",
        "3..4 client 2 cell 7 read_linearizable: saw nothing at 0",
    ]) else {
        panic!("accepted");
    };
    assert_eq!(
        violation.to_string(),
        "linearizability, cell 7: the cell was decided by the end of \
         [1..2 client 1 cell 7 write 10: acknowledged at 1], but it was found empty later by \
         [3..4 client 2 cell 7 read_linearizable: saw nothing at 0]"
    );
}

#[test]
fn two_commands_with_same_version_are_rejected() {
    assert_violation!(
        Versions,
        [
            "1..3 write 10: acknowledged at 5",
            "2..4 write 20: acknowledged at 5"
        ]
    );
    assert_violation!(
        Versions,
        [
            "1..3 claim 10: won at 5",
            "2..4 write 20: acknowledged at 5"
        ]
    );
}

#[test]
fn command_at_version_zero_is_rejected() {
    assert_violation!(Versions, ["1..3 write 10: acknowledged at 0"]);
    assert_violation!(Versions, ["1..3 claim 10: won at 0"]);
}

#[test]
fn acknowledged_writes_in_real_time_have_increasing_versions() {
    assert_violation!(
        Versions,
        [
            "1..2 client 1 cell 0 write 10: acknowledged at 5",
            "3..4 client 2 cell 0 write 20: acknowledged at 4"
        ]
    );
    let overlapping = [
        "1..3 client 1 cell 0 write 10: acknowledged at 5",
        "2..4 client 2 cell 0 write 20: acknowledged at 4",
    ];
    assert!(check(&overlapping).is_ok());
    let touching = [
        "1..3 client 1 cell 0 write 10: acknowledged at 5",
        "3..4 client 2 cell 0 write 20: acknowledged at 4",
    ];
    assert!(check(&touching).is_ok());
}

#[test]
fn command_version_exceeds_versions_seen_before_invocation() {
    for version in [5, 6] {
        assert_violation!(
            Versions,
            [
                "1..1 client 1 cell 0 read: saw nothing at 6",
                &format!("2..3 client 2 cell 0 write 10: acknowledged at {version}")
            ]
        );
        assert_violation!(
            Versions,
            [
                "1..1 client 1 cell 0 read: saw nothing at 6",
                &format!("2..3 client 2 cell 0 claim 10: won at {version}")
            ]
        );
    }
    let valid = [
        "1..1 client 1 cell 0 read: saw nothing at 6",
        "2..3 client 2 cell 0 write 10: acknowledged at 7",
    ];
    assert!(check(&valid).is_ok());
}

#[test]
fn handle_version_never_decreases() {
    let earlier = "1..1 client 1 cell 0 read: saw nothing at 6";
    assert_violation!(
        Versions,
        [earlier, "2..2 client 1 cell 0 read: saw nothing at 5"]
    );
    assert_violation!(
        Versions,
        [
            "1..2 client 1 cell 0 write 10: acknowledged at 6",
            "3..3 client 1 cell 0 read: saw 10 at 5"
        ]
    );
    // Another handle may lag, another cell has its own versions, and a version may repeat.
    let valid = [
        earlier,
        "2..2 client 2 cell 0 read: saw nothing at 5",
        "2..2 client 1 cell 1 read: saw nothing at 5",
        "2..2 client 1 cell 0 read: saw nothing at 6",
    ];
    assert!(check(&valid).is_ok());
}

#[test]
fn cell_is_won_at_smallest_acknowledged_version() {
    assert_violation!(
        Versions,
        [
            "1..3 client 1 cell 0 claim 10: won at 5",
            "2..4 client 2 cell 0 write 20: acknowledged at 4"
        ]
    );
    let valid = [
        "1..3 client 1 cell 0 claim 10: won at 5",
        "2..4 client 2 cell 0 write 20: acknowledged at 6",
    ];
    assert!(check(&valid).is_ok());
    // A winning write that was retried may be acknowledged at a later version.
    let repeated = [
        "1..3 client 1 cell 0 write 10: acknowledged at 5",
        "2..4 client 2 cell 0 write 20: acknowledged at 4",
        "5..5 client 2 cell 0 read: saw 10 at 4",
    ];
    assert!(check(&repeated).is_ok());
}

#[test]
fn value_seen_below_winning_version_is_rejected() {
    assert_violation!(
        Versions,
        [
            "1..3 client 1 cell 0 claim 10: won at 5",
            "4..4 client 2 cell 0 read: saw 10 at 4"
        ]
    );
    // No command can have version 0 either.
    assert_violation!(
        Versions,
        [
            "1.. client 1 cell 0 write 10: unclear",
            "4..4 client 2 cell 0 read: saw 10 at 0"
        ]
    );
}

#[test]
fn decision_version_exceeds_versions_seen_while_empty() {
    // The winner was invoked after version 6 was committed, yet a read sees its value at version 6.
    assert_violation!(
        Versions,
        [
            "1..1 client 1 cell 0 read: saw nothing at 6",
            "2.. client 2 cell 0 write 10: unclear",
            "3..3 client 3 cell 0 read: saw 10 at 6"
        ]
    );
    // The bound also applies if the winner was invoked early but the cell was found empty later.
    let early = "1..5 client 2 cell 0 write 10: acknowledged at 3";
    let version_read = "2..2 client 1 cell 0 read: saw nothing at 6";
    let empty = "3..4 client 3 cell 0 read_linearizable: saw nothing at 6";
    assert_violation!(Versions, [early, version_read, empty]);
    assert!(check(&[early, version_read]).is_ok());
    // A losing write at version 7 leaves no version for the winner.
    assert_violation!(
        Versions,
        [
            version_read,
            "3.. client 2 cell 0 write 10: unclear",
            "2..5 client 3 cell 0 write 20: acknowledged at 7",
            "6..6 client 3 cell 0 read: saw 10 at 9"
        ]
    );
}
