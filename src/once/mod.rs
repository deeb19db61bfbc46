//! The typed write-once cell.
//!
//! ```text
//! Once (handle)  -> propose, Slot (slot) -> subscription -> client
//! Cell (decoded value) <- View <- client
//! ```
//!
//! Start reading at [`Once`]. Maps share [`Slot`], proposals, initializers and reservations. A
//! reservation is obtained in `reserve` and ends in `grant`; `init` is built on it.
//! `type_check` keeps a store ID to one type.
//!
//! The rule that the first write wins is `write` in `engine/state_machine/slots.rs`.

mod cell;
pub(crate) mod claim;
mod commit;
mod config;
mod decided;
mod decision;
mod decoder;
mod error;
pub(crate) mod expiring;
mod grant;
mod handle;
pub(crate) mod init;
pub(crate) mod propose;
mod reservation;
pub(crate) mod reserve;
mod shortcuts;
mod slot;
mod slot_map;
mod type_check;
mod when;

#[cfg(test)]
mod tests;

pub use claim::{Claim, Pending};
pub use config::OnceConfig;
pub use decided::{DecidedCell, DecidedCells};
pub use decision::Decision;
pub use error::{Error, InitError};
pub use handle::Once;
pub use reservation::{CommitError, Reservation, Reserve};
pub use when::{Observed, When};

pub(crate) use decoder::Decoder;
pub(crate) use slot::{Slot, SlotKind};
pub(crate) use slot_map::SlotMap;
pub(crate) use type_check::{Intent, KEY_TYPE_SUFFIX, MapTypes};

/// Selects a read-write [`Once`].
pub const WRITER: bool = true;

/// Selects a read-only [`Once`].
pub const READER: bool = false;

/// A read-write handle to a cell.
pub type OnceWriter<T> = Once<T, WRITER>;

/// A read-only handle to a cell. Writing through it does not compile:
///
/// ```compile_fail,E0599
/// # use raft_once::{Network, OnceReader};
/// # async fn demo(network: &Network) {
/// let once = OnceReader::<u64>::reader(network, "cell");
/// let _ = once.write(1).await;
/// # }
/// ```
pub type OnceReader<T> = Once<T, READER>;
