//! Hides iroh's spans from the application's trace exporter. iroh opens one at INFO level for every
//! packet, about 25 per second on an idle node.

use tracing::{Dispatch, Level, Metadata};

use crate::log_filter::{Mute, muting};

/// Returns the current subscriber without iroh's spans, unless iroh's debug output is enabled.
pub(crate) fn without_spans() -> Dispatch {
    muting(IrohSpans {
        is_debugging: tracing::enabled!(target: "iroh", Level::DEBUG),
    })
}

struct IrohSpans {
    is_debugging: bool,
}

impl Mute for IrohSpans {
    fn may_mute(&self, metadata: &Metadata<'_>) -> bool {
        !self.is_debugging && metadata.is_span() && metadata.target().starts_with("iroh")
    }
}
