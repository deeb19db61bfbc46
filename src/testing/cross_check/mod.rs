//! Differential tests of the checker: on thousands of short histories, its verdict must match that
//! of an exhaustive search.

mod generate;
mod oracle;

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cell::CellHistory;
use super::check;
use super::history::History;
use super::operation::Operation;
use super::violation::Violation;

/// Runs only our linearizability checks, because the reference checker models neither versions nor
/// the stability of local reads.
fn check_linearizable(operations: &[Operation]) -> Result<(), Violation> {
    CellHistory::split(operations)
        .iter()
        .try_for_each(check::check_values)
}

/// Counts our verdicts by reason.
#[derive(Default)]
struct Verdicts(BTreeMap<&'static str, u64>);

impl Verdicts {
    /// Asserts that both checkers agree on `operations`.
    fn compare(&mut self, seed: u64, operations: &[Operation]) {
        let verdict = check_linearizable(operations);
        let by_search = oracle::is_linearizable(operations);
        let context = || {
            let lines: String = operations.iter().map(|op| format!("{op}\n")).collect();
            format!("seed {seed}, our verdict is {verdict:?} for\n{lines}")
        };
        assert_eq!(verdict.is_ok(), by_search, "{}", context());
        *self.0.entry(reason(&verdict)).or_default() += 1;
    }

    /// Asserts that each reason occurred often enough for the comparison to be meaningful.
    fn assert_at_least(&self, minimum: u64, reasons: &[&'static str]) {
        println!("{:?}", self.0);
        for reason in reasons {
            let count = self.0.get(reason).copied().unwrap_or_default();
            assert!(count >= minimum, "only {count} are {reason}");
        }
    }
}

fn reason(verdict: &Result<(), Violation>) -> &'static str {
    match verdict {
        Ok(()) => "accepted",
        Err(Violation::Winners { one, other, .. }) if one == other => "lost to itself",
        Err(Violation::Winners { .. }) => "two winners",
        Err(Violation::Validity { .. }) => "never proposed",
        Err(Violation::Agreement { .. }) => "two values",
        Err(Violation::Linearizability { why, .. }) => why,
        Err(_) => "refused for another reason",
    }
}

#[test]
fn valid_histories_pass_both_checkers() {
    let mut verdicts = Verdicts::default();
    for seed in 0..4_000 {
        let history = generate::valid(&mut StdRng::seed_from_u64(seed));
        if let Err(violation) = history.check() {
            panic!("seed {seed}: {violation}\n{history}");
        }
        verdicts.compare(seed, &history.operations);
    }
    verdicts.assert_at_least(4_000, &["accepted"]);
}

#[test]
fn checkers_agree_on_mutated_histories() {
    let mut verdicts = Verdicts::default();
    for seed in 0..12_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut operations = generate::valid(&mut rng).operations;
        for _ in 0..rng.random_range(1..=3) {
            generate::mutate(&mut rng, &mut operations);
        }
        verdicts.compare(seed, &operations);
    }
    verdicts.assert_at_least(
        50,
        &[
            "accepted",
            "lost to itself",
            "two winners",
            "never proposed",
            "two values",
            "it was found empty later by",
            "its value was proposed later by",
        ],
    );
}

#[test]
fn checkers_agree_on_arbitrary_histories() {
    let mut verdicts = Verdicts::default();
    for seed in 0..12_000 {
        let operations = generate::arbitrary(&mut StdRng::seed_from_u64(seed));
        verdicts.compare(seed, &operations);
    }
    verdicts.assert_at_least(
        50,
        &["accepted", "two winners", "never proposed", "two values"],
    );
}

#[test]
fn reference_checker_rejects_invalid_histories() {
    let is_linearizable = |lines: &str| {
        let operations = History::from_lines(lines).unwrap().operations;
        oracle::is_linearizable(&operations)
    };
    let claim = "1..4 client 1 cell 0 claim 10: won at 1\n";
    assert!(is_linearizable(claim));
    let overlapping = "3..5 client 2 cell 0 read_linearizable: saw nothing at 0\n";
    assert!(is_linearizable(&format!("{claim}{overlapping}")));
    let touching = "4..5 client 2 cell 0 read_linearizable: saw nothing at 0\n";
    assert!(is_linearizable(&format!("{claim}{touching}")));
    let later = "5..6 client 2 cell 0 read_linearizable: saw nothing at 0\n";
    assert!(!is_linearizable(&format!("{claim}{later}")));
    let lost = "2..3 client 2 cell 0 claim 20: lost to 10\n";
    assert!(is_linearizable(&format!("{claim}{lost}")));
    assert!(!is_linearizable(lost));
}
