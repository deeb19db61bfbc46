//! The public types of a reservation, which add a value type to a [`Grant`].

use std::fmt;
use std::marker::PhantomData;
use std::ops::ControlFlow::{Break, Continue};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::Instrument;

use super::decoder::Decoder;
use super::grant::Grant;
use super::propose::new_proposal;
use super::shortcuts::DecidedOr;
use crate::codec::EncodeError;
use crate::error::OnceError;
use crate::id::Version;

/// The result of [`Once::reserve`](crate::Once::reserve) or
/// [`OnceMap::reserve`](crate::OnceMap::reserve).
///
/// Exhaustive, so that a `match` handles every case.
#[derive(Debug)]
#[must_use = "a reservation is released when it is dropped"]
pub enum Reserve<T> {
    /// The cell or key already has this value.
    Decided(T),
    /// The cell or key is empty, and this caller alone holds it.
    Granted(Reservation<T>),
}

impl<T> Reserve<T> {
    pub(crate) fn new(
        reserved: DecidedOr<Box<Grant>>,
        decoder: &Decoder<T>,
    ) -> Result<Self, OnceError> {
        Ok(match reserved {
            Break(record) => Self::Decided(decoder.decode(&record)?),
            Continue(grant) => Self::Granted(Reservation {
                grant,
                decoder: Box::new(decoder.clone()),
                value: PhantomData,
            }),
        })
    }
}

/// The exclusive right to compute the value of an empty cell or key. End it with
/// [`commit`](Self::commit) or [`release`](Self::release). Dropping it releases the key in the
/// background, and this node's next call for the key waits for that.
///
/// Reservations that were [`lost`](Self::lost) together are instead freed together, once all of
/// them are dropped or when they expire. Until then, `try_reserve` can return `None` even on this
/// node.
///
/// It is `Send + 'static`, so it can move into a spawned task, and it keeps its node running.
///
/// # The work can still run twice
///
/// Dropping a reservation frees the key, even if the work has had its effect. Servers such as axum
/// and tonic drop a handler when its client disconnects or times out, and the client's retry then
/// repeats the work. [`OnceMap::get_or_spawn`](crate::OnceMap::get_or_spawn) prevents that, and so
/// does moving the reservation and the work into a spawned task.
///
/// A reservation is a [lease](crate::lease) that its node renews. If the node dies or cannot reach
/// a quorum, another caller is granted the key after 15 seconds, and cannot know what the first has
/// done. The cell takes one value in every case. To protect a side effect, pass the key or the
/// [`token`](Self::token) to the system that performs it; for an action that must never start
/// twice, use a [`task`](crate::task).
///
/// `write` and `claim` do not wait for a reservation. If one of them commits first, `commit`
/// returns its value.
#[must_use = "a reservation is released when it is dropped"]
pub struct Reservation<T> {
    // Both are boxed, because a `CommitError` contains the reservation.
    grant: Box<Grant>,
    decoder: Box<Decoder<T>>,
    value: PhantomData<fn(T) -> T>,
}

impl<T> Reservation<T> {
    /// Returns the fencing token, which is greater than that of every earlier holder of this cell
    /// or key.
    pub fn token(&self) -> Version {
        self.grant.locks.lease.token()
    }

    /// Returns `true` if this caller may still rely on the reservation. This is a local check. Once
    /// it has returned `false`, it always does.
    pub fn is_held(&self) -> bool {
        self.grant.locks.lease.is_held()
    }

    /// Gives up the reservation without a value. When this returns, callers on every node can
    /// reserve the key, so await it before you tell a client to retry.
    ///
    /// # Errors
    ///
    /// Returns [`OnceError::Offline`] or [`OnceError::Overloaded`] if the release is not confirmed
    /// within the write timeout, in which case it continues in the background. Otherwise
    /// [`OnceError::Refused`] or [`OnceError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the key is released in the background.
    pub fn release(self) -> impl Future<Output = Result<(), OnceError>> + Send + use<T> {
        let grant = *self.grant;
        async move {
            let span = grant.slot.as_slot().span();
            let released = grant.locks.lease.propose_release().instrument(span).await;
            drop(grant.locks.initializing);
            drop(grant.work);
            Ok(released?)
        }
    }

    /// Waits until this caller may no longer rely on the reservation: its node has had no quorum
    /// for 7 to 12 seconds, or the grace period of a [`shutdown`](crate::Network::shutdown) has
    /// ended. Another node's caller can be granted the key when the reservation is dropped, or when
    /// its lease expires, which is at least three seconds later.
    ///
    /// Nothing stops the work for you. Either stop it and drop the reservation, or finish and
    /// [`commit`](Self::commit), because the value may still win. Other callers on this node wait
    /// until you have done one or the other.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) {
        self.grant.locks.lease.lost().await;
    }
}

impl<T: Serialize + DeserializeOwned> Reservation<T> {
    /// Stores `value`, ends the reservation, and returns the value that won. That is another value
    /// only if the reservation was lost, or a call that needs none has written first.
    ///
    /// The commit is retried for as long as there is no quorum.
    ///
    /// # Errors
    ///
    /// See [`CommitError`]. If the value cannot be stored, the error returns the reservation, so
    /// that the work is not repeated:
    ///
    /// ```
    /// use raft_once::{CommitError, Network, Once, Reserve};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// # let cell = Once::<String>::writer(&network, "report");
    /// # let Reserve::Granted(reservation) = cell.reserve().await? else { unreachable!() };
    /// let stored = match reservation.commit("x".repeat(2_000_000)).await {
    ///     Err(CommitError::Encoding(reservation, ..)) => reservation.commit("done".into()).await?,
    ///     result => result?,
    /// };
    /// assert_eq!(stored, "done");
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// The commit starts with this call, and continues in the background if the future is dropped.
    /// A timeout therefore bounds only the caller's wait.
    pub fn commit(self, value: T) -> impl Future<Output = Result<T, CommitError<T>>> {
        // This runs outside the future, so that the commit starts even if that is never polled.
        let decoder = self.decoder.clone();
        let proposal = new_proposal(&self.grant.slot.as_slot(), &value);
        let started = match proposal {
            Ok(encoded) => Ok(self.grant.commit(encoded)),
            Err(error) => Err(CommitError::Encoding(self, value, error)),
        };

        async move {
            let record = started?.await?;

            // The winner also returns the decoded value, because serde may skip fields.
            Ok(decoder.decode(&record).map_err(OnceError::Decode)?)
        }
    }
}

impl<T> fmt::Debug for Reservation<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation")
            .field("token", &self.token())
            .field("is_held", &self.is_held())
            .finish_non_exhaustive()
    }
}

/// Error returned by [`Reservation::commit`]. It converts into [`OnceError`].
///
/// An outage is not an error, because the commit waits for a quorum.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum CommitError<T> {
    /// The value could not be encoded, or is too large. Nothing was sent, and the key stays
    /// reserved until this error or its reservation is dropped.
    #[error("{2}")]
    Encoding(Reservation<T>, T, EncodeError),
    /// The voters reject this node, or it was shut down, and the value may still win. Or another
    /// value has won, and has another type or cannot be decoded as a `T`.
    #[error(transparent)]
    Once(#[from] OnceError),
}

debug_is_display!(CommitError<T>);

impl<T> CommitError<T> {
    /// Returns `false`, because a commit itself retries whatever may succeed later.
    pub fn is_retryable(&self) -> bool {
        false
    }
}

impl<T> From<CommitError<T>> for OnceError {
    /// Drops the reservation of an [`Encoding`](CommitError::Encoding) error.
    fn from(error: CommitError<T>) -> Self {
        match error {
            CommitError::Encoding(_, _, cause) => Self::Encoding(cause),
            CommitError::Once(cause) => cause,
        }
    }
}
