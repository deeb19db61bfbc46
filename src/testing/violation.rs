//! The guarantees that a history can violate.

/// A guarantee that a [`History`](super::History) violates. Operations are given in the format of
/// [`History::to_lines`](super::History::to_lines).
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// The recording is faulty: it contains an operation that no handle can produce.
    #[error("malformed, cell {cell}: {what}: [{operation}]")]
    Malformed {
        /// The cell.
        cell: u32,
        /// The reason.
        what: &'static str,
        /// The malformed operation.
        operation: String,
    },
    /// A value was observed before any call had proposed it for the cell (P2).
    #[error("validity, cell {cell}: nobody proposed {value} before it was seen by [{seen}]")]
    Validity {
        /// The cell.
        cell: u32,
        /// The value.
        value: u64,
        /// The operation that observed it.
        seen: String,
    },
    /// Two calls won, or a claim lost to its own value (P4).
    #[error("one winner, cell {cell}: [{one}] and [{other}]")]
    Winners {
        /// The cell.
        cell: u32,
        /// The first winner, or the claim that lost to itself.
        one: String,
        /// The second winner, or that claim again.
        other: String,
    },
    /// Two different values of one cell were observed (P1).
    #[error("agreement, cell {cell}: [{one}] and [{other}]")]
    Agreement {
        /// The cell.
        cell: u32,
        /// The operation that observed one value.
        one: String,
        /// The operation that observed another.
        other: String,
    },
    /// A handle found the cell empty after it had seen it decided (P3).
    #[error("stability, cell {cell}: the handle knew a value by [{knew}], but then [{empty}]")]
    Stability {
        /// The cell.
        cell: u32,
        /// The operation that showed the cell to be decided.
        knew: String,
        /// The later read that found it empty.
        empty: String,
    },
    /// No order of the operations that respects real time explains their responses (P5).
    #[error(
        "linearizability, cell {cell}: the cell was decided by the end of [{decided}], but {why} \
         [{late}]"
    )]
    Linearizability {
        /// The cell.
        cell: u32,
        /// The earliest-returning operation that shows the cell to be decided.
        decided: String,
        /// Why the cell cannot have been decided by then.
        why: &'static str,
        /// The conflicting operation, which was invoked later.
        late: String,
    },
    /// Versions contradict the order of the log.
    #[error("versions, cell {cell}: {rule}, but [{earlier}] and [{later}]")]
    Versions {
        /// The cell.
        cell: u32,
        /// The rule that was violated.
        rule: &'static str,
        /// The operation whose version should be the smaller one.
        earlier: String,
        /// The operation whose version should be the greater one.
        later: String,
    },
}

debug_is_display!(Violation);
