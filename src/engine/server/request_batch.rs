//! The frames and limits of a request stream, which both of its ends share.

use crate::codec::{AtMost, Decode, Encode, versioned};

const VERSION: u8 = 1;

/// The maximum number of requests or responses in one frame.
pub(super) const ITEMS_MAX: usize = 1_024;

/// The maximum number of concurrent requests per node. Further ones are held back by flow control.
pub(super) const IN_FLIGHT_MAX: usize = 1_024;

/// A batch of requests or responses, each with the request ID that the sender chose.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct NumberedFrames(pub(super) AtMost<(u64, Vec<u8>), ITEMS_MAX>);

versioned!(VERSION: NumberedFrames);
