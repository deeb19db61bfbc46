//! Tests when the sweep runs.

use super::*;
use crate::engine::state_machine::tests::expiring::{claim, command, map};
use crate::map::OnceMap;
use crate::node::tests::tuned::TunedCluster;

fn leader(voters: &TunedCluster) -> &Leader {
    &voters.server('a').voter.get().unwrap().leader
}

#[tokio::test(start_paused = true)]
async fn tombstone_of_the_last_entry_is_purged() {
    let voters = TunedCluster::voters("a").await;
    let write = command(0, claim(1, 10, 1_000, u64::MAX));
    voters.commit('a', write).await;
    let lifetime = || expiring::lifetime(&leader(&voters).rows().unwrap(), map(), &[1]).unwrap();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(lifetime().expect("a tombstone").decided, None);
    sleep(Duration::from_millis(expiring::TOMBSTONE_MS)).await;
    assert_eq!(lifetime(), None);
}

#[tokio::test(start_paused = true)]
async fn sweep_does_not_run_without_expiring_entries() {
    let voters = TunedCluster::voters("a").await;
    // Every sweep resets this count.
    let decided = &voters.server('a').sweep.decided;
    decided.store(1, Ordering::Relaxed);
    let permanent = OnceMap::<u32, u32>::writer(voters.node('a'), "permanent");
    permanent.write(0, 0).await.unwrap();
    sleep(5 * SWEEP_INTERVAL).await;
    assert_eq!(decided.load(Ordering::Relaxed), 1);
}
