//! Records the invocations and responses of clients, for linearizability checking.

use super::check::{self, Checked};
use super::operation::{Call, Operation, Outcome};
use super::violation::Violation;

/// Identifies a call in a [`History`], so that it can be [finished](History::finish).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(usize);

/// A concurrent history of calls on write-once cells. [`check`](Self::check) verifies it against
/// the cells' guarantees.
///
/// * *Cells* and *values* are numbers. Every call must propose a unique value, so that a value
///   identifies its call.
/// * A *client* is one handle with its clones. A handle that is reopened, for example after a
///   crash, is a new client. Calls of one client may overlap.
/// * *Times* matter only for ordering. [`invoke`](Self::invoke), [`finish`](Self::finish) and
///   [`observe`](Self::observe) advance a logical clock. [`invoke_at`](Self::invoke_at) and the
///   other `_at` methods take external times, such as nanoseconds of a machine's monotonic clock,
///   so that the histories of several processes can be [merged](Self::merge). A call that begins at
///   the time when another ends is concurrent with it.
///
/// Record a call *before* making it, and finish it after its response. A call without a response
/// stays unfinished, which means that it may have taken effect or may still do so.
///
/// ```
/// use raft_once::testing::{Call, History, Outcome, SimNet, Violation};
/// use raft_once::{Claim, Network, Once};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let net = SimNet::new(7);
/// # let network = Network::builder("demo").voters([("a", "127.0.0.1:100")]).name("a")
/// #     .in_memory().simulated(&net).start().await?;
/// let cell = Once::<u64>::writer(&network, "leader");
/// let mut history = History::new();
///
/// // Client 1 claims cell 0 with a unique value.
/// let claim = history.invoke(1, 0, Call::Claim(10));
/// let outcome = match cell.claim(10).await {
///     Ok(Claim::Won(version)) => Outcome::Won { version: version.as_u64() },
///     Ok(Claim::Lost { winner, .. }) => Outcome::Lost { winner },
///     Err(_) => Outcome::Unclear,
/// };
/// history.finish(claim, outcome);
/// history.observe(1, 0, cell.read(), cell.version().as_u64());
///
/// let checked = history.check()?;
/// assert_eq!((checked.won, checked.cells_decided), (1, 1));
///
/// // If another client saw a value that was never proposed, the check fails.
/// history.observe(2, 0, Some(11), 5);
/// assert!(matches!(history.check(), Err(Violation::Validity { value: 11, .. })));
/// # network.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct History {
    pub(super) operations: Vec<Operation>,
    /// The latest time of all calls and returns.
    clock: u64,
}

impl History {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the invocation of a call at the next logical time.
    pub fn invoke(&mut self, client: u32, cell: u32, call: Call) -> OpId {
        self.invoke_at(self.clock + 1, client, cell, call)
    }

    /// Records the outcome of a call at the next logical time.
    ///
    /// # Panics
    ///
    /// Panics if the call is already finished, or belongs to another history.
    pub fn finish(&mut self, op: OpId, outcome: Outcome) {
        self.finish_at(self.clock + 1, op, outcome);
    }

    /// Records an instantaneous local read with [`Once::read`](crate::Once::read) at the next
    /// logical time.
    pub fn observe(&mut self, client: u32, cell: u32, value: Option<u64>, version: u64) {
        self.observe_at(self.clock + 1, client, cell, value, version);
    }

    /// Works like [`invoke`](Self::invoke) with an explicit time.
    pub fn invoke_at(&mut self, at: u64, client: u32, cell: u32, call: Call) -> OpId {
        self.add(Operation {
            client,
            cell,
            call,
            invoked: at,
            returned: None,
        })
    }

    /// Works like [`finish`](Self::finish) with an explicit time.
    ///
    /// # Panics
    ///
    /// Panics if the call is already finished, or belongs to another history.
    pub fn finish_at(&mut self, at: u64, op: OpId, outcome: Outcome) {
        let operation = &mut self.operations[op.0];
        assert!(
            operation.returned.is_none(),
            "finished already: {operation}"
        );

        operation.returned = Some((at, outcome));
        self.clock = self.clock.max(at);
    }

    /// Works like [`observe`](Self::observe) with an explicit time.
    pub fn observe_at(
        &mut self,
        at: u64,
        client: u32,
        cell: u32,
        value: Option<u64>,
        version: u64,
    ) {
        let op = self.invoke_at(at, client, cell, Call::Read);
        self.finish_at(at, op, Outcome::Saw { value, version });
    }

    pub(super) fn add(&mut self, operation: Operation) -> OpId {
        let returned = operation.returned.map_or(0, |(at, _)| at);
        self.clock = self.clock.max(operation.invoked).max(returned);
        self.operations.push(operation);
        OpId(self.operations.len() - 1)
    }

    /// Merges histories that were recorded with the same clock, ordering calls by invocation time
    /// and then by history. Existing [`OpId`]s are not valid in the result.
    pub fn merge(histories: impl IntoIterator<Item = Self>) -> Self {
        let mut merged = Self::new();
        for history in histories {
            merged.clock = merged.clock.max(history.clock);
            merged.operations.extend(history.operations);
        }

        merged.operations.sort_by_key(|operation| operation.invoked);
        merged
    }

    /// Returns the number of calls, including local reads.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns `true` if no call was recorded.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Formats one operation as a line of [`to_lines`](Self::to_lines), without the newline.
    ///
    /// A recorder that may be killed should append this line to its file before it makes the call,
    /// and again when the call has finished.
    ///
    /// # Panics
    ///
    /// Panics if the call belongs to another history.
    pub fn line(&self, op: OpId) -> String {
        self.operations[op.0].to_string()
    }

    /// Returns the cells that a client saw decided.
    #[cfg(test)]
    pub(crate) fn decided(&self) -> std::collections::BTreeSet<u32> {
        let operations = self.operations.iter();
        let operations = operations.filter(|op| op.decided_by().is_some());
        operations.map(|op| op.cell).collect()
    }

    /// Returns a hash of all operations and their times, for checking that two runs of a seed are
    /// identical.
    pub fn digest(&self) -> [u8; 32] {
        *blake3::hash(self.to_lines().as_bytes()).as_bytes()
    }

    /// Checks the history against the cells' guarantees, in O(n log n) time for n operations.
    ///
    /// # Errors
    ///
    /// Returns the first violation found, with the conflicting operations.
    pub fn check(&self) -> Result<Checked, Violation> {
        check::check(&self.operations)
    }
}
