//! The path of an entry: batching on the leader (`proposals.rs`), sending to the followers
//! (`peers.rs`, `append_stream.rs`), and receiving it there (`serve.rs`).

pub(super) mod append_stream;
pub(super) mod first_append;
pub(super) mod gathering;
pub(super) mod peers;
pub(super) mod proposals;
pub(super) mod serve;
