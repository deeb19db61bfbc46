//! Every operation of the public surface, on a cluster of one voter.

mod bad_input;
mod builders;
mod claims;
mod edited_types;
mod encoding;
mod ended_streams;
mod error_causes;
mod executors;
mod future_sizes;
mod interop;
mod many_waits;
mod operations;
mod round_trip;
mod spans;
mod stop_logs;
mod type_names;
mod unavailable;

use raft_once::Network;

type Failure = Box<dyn std::error::Error>;

async fn network() -> Network {
    Network::new("surface").await.expect("loopback is there")
}

/// One voter of three, the other two of which never start.
async fn alone(write_timeout_ms: u64) -> Network {
    Network::builder("alone")
        .voters([
            ("a", "127.0.0.1:0"),
            ("b", "127.0.0.1:1"),
            ("c", "127.0.0.1:2"),
        ])
        .name("a")
        .secret("a secret of the tests")
        .in_memory()
        .write_timeout_ms(write_timeout_ms)
        .start()
        .await
        .expect("loopback is there")
}
