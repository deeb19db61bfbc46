//! The checks of the expiring map that run after all faults have healed.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::client::lock_state;
use super::expiring::{ExpiringHandle, TTLS_MS};
use super::plan::VoterClocks;
use super::world::{RECOVERY_TIMEOUT, World};
use crate::Network;
use crate::engine::server::{BackupPiece, STEP_TIMEOUT};
use crate::engine::state_machine::expiring::TOMBSTONE_MS;
use crate::id::GroupId;
use crate::testing::expiring::ClockAssumptions;

/// How much longer than its TTL an entry may last with correct clocks. The leader's bounds on the
/// time are each off by up to one request for another voter's clock, plus rounding.
const SLACK_MS: u64 = 2 * STEP_TIMEOUT.as_millis() as u64 + 10;

/// The rows that an empty map keeps: its version, and the last claim of any purged key.
const EMPTY_MAP_ROWS: usize = 2;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that every node can claim, that all entries and tombstones are then removed, and that no
/// late copy of a claim wins afterward. The workloads must have finished.
pub(super) async fn check_recovery(world: &mut World) -> Result<(), String> {
    let networks = world.networks();
    let open = |network| ExpiringHandle::open(&world.state, network, world.started_at, TTLS_MS[1]);
    let handles: Vec<_> = networks.iter().map(open).collect();
    handles[0].claim(0, 1).await;
    for handle in &handles {
        if !handle.claim(0, 2).await {
            return Err("an expiring key cannot be claimed after healing".into());
        }
    }
    if world.clock_faults.first_at.is_some() {
        // A wrong clock may have moved a deadline days ahead. The history cannot follow this jump,
        // but it records nothing from here on unless a late copy wins.
        world.skip_past_all_deadlines();
    }
    wait_until_empty(&networks[..world.plan.voters], handles[0].group()).await?;
    let keys: BTreeSet<u32> = {
        let shared = lock_state(&world.state);
        shared.expiring.claims.iter().map(|it| it.key).collect()
    };
    for key in keys {
        let last = lock_state(&world.state).expiring.last_claim(key);
        let claim = last.expect("the key is that of a claim");
        if !handles[0].send_late_copy(claim).await {
            return Err("a late copy cannot be committed after healing".into());
        }
    }
    Ok(())
}

async fn wait_until_empty(voters: &[Network], map: GroupId) -> Result<(), String> {
    let longest_ms = TOMBSTONE_MS.max(TTLS_MS[TTLS_MS.len() - 1]) + SLACK_MS;
    let give_up_at = Instant::now() + Duration::from_millis(longest_ms) + RECOVERY_TIMEOUT;
    for voter in voters {
        loop {
            let rows = count_rows(voter, map).await;
            if rows == Some(EMPTY_MAP_ROWS) {
                break;
            }
            if Instant::now() >= give_up_at {
                return Err(format!("the expiring map still has {rows:?} rows"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Counts the rows of a map in all tables of a voter's state, apart from the record of its key
/// type.
async fn count_rows(voter: &Network, map: GroupId) -> Option<usize> {
    let id: &[u8] = map.as_bytes();
    let mut backup = voter.client().local_backup().await?.ok()?;
    let mut rows = 0;
    while let Some(piece) = backup.next().ok()? {
        if let BackupPiece::Page(page) = piece {
            for row in page.rows() {
                let (key, _) = row.ok()?;
                let names = |group: &[u8]| key.windows(group.len()).any(|part| part == group);
                rows += usize::from(names(id) && !names(GroupId::map_types().as_bytes()));
            }
        }
    }
    Some(rows)
}

/// Checks the recorded history, and adds its violation or its event counts to the world.
pub(super) fn check_history(world: &mut World) {
    let Some(clocks) = world.plan.expiry else {
        return;
    };
    let first_fault = world.clock_faults.first_at;
    let assumptions = ClockAssumptions {
        is_ttl_guaranteed: clocks != VoterClocks::AnyWrong,
        correct_until_ms: first_fault
            .map_or(u64::MAX, |at| (at - world.started_at).as_millis() as u64),
        slack_ms: SLACK_MS,
    };
    // The history stays in place, because the clients of an excused run continue.
    let records = &lock_state(&world.state).expiring;
    world.counts.extend(records.counts.clone());
    match records.history.check(assumptions) {
        Ok(coverage) => world.counts.extend([
            ("expiring entries", coverage.entries),
            ("expiring keys claimed again", coverage.reclaimed),
            ("expiring keys seen vacant", coverage.seen_expired),
        ]),
        Err(broken) => world.violations.push(records.history.describe(&broken)),
    }
}
