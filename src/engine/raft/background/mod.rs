//! Work on the whole state, which runs beside replication in bounded steps: snapshots, the catch-up
//! of a follower, verification, and the measurement of its disk.

pub(super) mod catch_up;
pub(super) mod disk_monitor;
pub(super) mod scrubber;
pub(super) mod snapshots;
pub(super) mod spooled;
