//! A client's call and its outcome.

/// A call on a cell's handle. Each value must be proposed by only one call, on one cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// [`Once::write`](crate::Once::write) or [`set`](crate::Once::set) with this value.
    Write(u64),
    /// [`Once::claim`](crate::Once::claim) with this value. Retries of its
    /// [`Pending`](crate::Pending) belong to the same call.
    Claim(u64),
    /// [`Once::get_or_init`](crate::Once::get_or_init) with an initializer that returns this value.
    GetOrInit(u64),
    /// [`Once::read`](crate::Once::read), a local read that may be stale.
    Read,
    /// [`Once::read_linearizable`](crate::Once::read_linearizable).
    ReadLinearizable,
    /// [`Once::wait`](crate::Once::wait) or [`await_value`](crate::Once::await_value).
    Wait,
}

impl Call {
    /// Returns the value that this call proposes, if any.
    pub fn proposes(self) -> Option<u64> {
        match self {
            Self::Write(value) | Self::Claim(value) | Self::GetOrInit(value) => Some(value),
            Self::Read | Self::ReadLinearizable | Self::Wait => None,
        }
    }
}

/// The response to a [`Call`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// A write was committed, whether or not it won.
    Acknowledged {
        /// The version that the write returned.
        version: u64,
    },
    /// This call's value decided the cell. Applies to a claim, or to an initializer that ran and
    /// won.
    Won {
        /// The version at which the cell was decided.
        version: u64,
    },
    /// Another value decided the cell before this claim.
    Lost {
        /// The cell's value.
        winner: u64,
    },
    /// The result of a read, a wait or `get_or_init`.
    Saw {
        /// The cell's value, or `None` if it was empty.
        value: Option<u64>,
        /// The handle's version immediately afterwards, or 0 if it has seen none.
        version: u64,
    },
    /// The outcome is indeterminate because the call timed out or the client died. It may have
    /// taken effect, or may still do so.
    Unclear,
}

/// A call with its invocation and return times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Operation {
    pub(super) client: u32,
    pub(super) cell: u32,
    pub(super) call: Call,
    pub(super) invoked: u64,
    /// The return time and the outcome.
    pub(super) returned: Option<(u64, Outcome)>,
}

impl Operation {
    pub(super) fn outcome(&self) -> Outcome {
        self.returned
            .map_or(Outcome::Unclear, |(_, outcome)| outcome)
    }

    /// Returns the return time, or `None` if the operation is indeterminate and may take effect at
    /// any later time.
    pub(super) fn ended(&self) -> Option<u64> {
        match self.returned? {
            (_, Outcome::Unclear) => None,
            (at, _) => Some(at),
        }
    }

    /// Returns the cell's value according to the response.
    pub(super) fn observed_value(&self) -> Option<u64> {
        match self.outcome() {
            Outcome::Won { .. } => self.call.proposes(),
            Outcome::Lost { winner } => Some(winner),
            Outcome::Saw { value, .. } => value,
            Outcome::Acknowledged { .. } | Outcome::Unclear => None,
        }
    }

    /// Returns a time by which the response proves the cell decided. An acknowledged write proves
    /// that too, because it either won or followed the winner.
    pub(super) fn decided_by(&self) -> Option<u64> {
        match self.outcome() {
            Outcome::Acknowledged { .. } => self.ended(),
            _ => self.observed_value().and(self.ended()),
        }
    }

    /// Returns the version in the response, which is a log index that was committed before the
    /// operation returned.
    pub(super) fn version(&self) -> Option<u64> {
        match self.outcome() {
            Outcome::Acknowledged { version }
            | Outcome::Won { version }
            | Outcome::Saw { version, .. } => Some(version),
            Outcome::Lost { .. } | Outcome::Unclear => None,
        }
    }

    /// Returns whether the version in the response is that of the operation's own log entry.
    pub(super) fn is_command(&self) -> bool {
        matches!(
            self.outcome(),
            Outcome::Acknowledged { .. } | Outcome::Won { .. }
        )
    }

    /// Returns whether this is a linearizable read that found the cell empty.
    pub(super) fn found_empty(&self) -> bool {
        self.call == Call::ReadLinearizable
            && matches!(self.outcome(), Outcome::Saw { value: None, .. })
    }
}
