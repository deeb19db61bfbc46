//! A node's requests to the voters, from admission to their response.
//!
//! ```text
//! Client -> admission -> write: the first attempt of a command
//!                     -> sender: rounds over the voters, with a `hedge` for a late one
//! ```

pub(super) mod abandoned_claims;
pub(super) mod admission;
mod hedge;
pub(super) mod recent_cells;
pub(super) mod response;
pub(super) mod sender;
pub(super) mod trial_read;
pub(super) mod write;
