//! Checks that a flooded process's resident memory stays within the configured limits.

#![cfg(target_os = "linux")]

use super::*;
use crate::engine::peer::limits::{
    OBSERVER_POOL_BYTES_MAX, OBSERVER_SHARE_BYTES, OBSERVER_STREAMS_MAX,
};

/// Set in the child process that is measured.
const CHILD_ENV: &str = "RAFT_ONCE_TEST_ALONE";

const TEST: &str =
    "engine::peer::tests::hostile::memory::a_flood_of_bytes_costs_no_more_than_the_limits";

/// The bytes that the attacker tries to send on each stream.
const ATTEMPTED_BYTES: usize = 12 << 20;

/// Allows for allocator overhead and for the buffers of both ends, which share this process.
const SLACK_BYTES: usize = 40 << 20;

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages = statm.split(' ').nth(1).unwrap();
    pages.parse::<usize>().unwrap() * 4_096
}

#[test]
fn a_flood_of_bytes_costs_no_more_than_the_limits() {
    if std::env::var_os(CHILD_ENV).is_some() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        return runtime.unwrap().block_on(flood());
    }
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args([TEST, "--exact", "--nocapture", "--test-threads=1"])
        .env(CHILD_ENV, "1")
        .output()
        .unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{out}\n{err}");
    assert!(
        out.contains("1 passed"),
        "the child did not run exactly one test:\n{out}"
    );
}

/// Sends an incomplete frame on every available stream until each is refused.
async fn send_endless_frames(raw: &RawPeer) {
    let chunk = vec![1; 64 * 1024];
    let sends = (0..OBSERVER_STREAMS_MAX).map(|_| async {
        let length = u32::try_from(ATTEMPTED_BYTES + 1).unwrap().to_le_bytes();
        let mut stream = raw.send(&length).await.ok()?;
        for _ in 0..ATTEMPTED_BYTES / chunk.len() {
            stream.write(&chunk).await.ok()?;
        }
        Some(stream)
    });
    let accepted = within("all is sent or refused", futures::future::join_all(sends)).await;
    assert_eq!(accepted.into_iter().flatten().count(), 0);
}

async fn flood() {
    let victim = Victim::new().await;
    victim.assert_works().await;
    let before = resident_bytes();
    let limit = before + OBSERVER_SHARE_BYTES + SLACK_BYTES;
    // Exhaust the shared pool first, because a slow machine could not send enough to fill it.
    let pool = victim.links.observer_pool.clone();
    let held = pool.try_acquire(OBSERVER_POOL_BYTES_MAX).unwrap();
    let attacker = victim.observer([1; 32]).await;
    let mut peak = 0;
    let watch = async {
        loop {
            peak = peak.max(resident_bytes());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = send_endless_frames(&attacker) => {}
        () = watch => {}
    }
    assert!(
        peak <= limit,
        "{peak} bytes, {before} before, {limit} allowed"
    );
    println!("resident: {before} before, {peak} at most, {limit} allowed");
    drop((attacker, held));
    victim.assert_survived().await;
}
