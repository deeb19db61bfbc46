//! The liveness check for leases, which runs after all faults have healed.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::client::lock_state;
use super::world::{RECOVERY_TIMEOUT, World, wait_until};
use crate::lease::Leases;

/// How long a slot may stay unheld once the cluster has healed and has a leader. If a handshake
/// response was lost, the dialer times out after 3 s, and its peer regards the connection as
/// healthy until then. The remainder is one TTL plus a margin, because a new leader grants every
/// session a full TTL, even those of dead processes.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(6);

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Checks, after healing, that every slot is held and that the slots are balanced.
pub(super) async fn check(world: &World) -> Result<(), String> {
    if !world.plan.has_leases {
        return Ok(());
    }
    let networks = world.networks();
    let leases = Leases::new(&networks[0], "slots");
    let leader_responds = async {
        while leases.holders().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    };
    if timeout(RECOVERY_TIMEOUT, leader_responds).await.is_err() {
        return Err("no leader responds after healing".into());
    }
    let incarnations: Vec<u64> = world
        .incarnations()
        .map(|incarnation| incarnation.number)
        .collect();
    let imbalance = || lock_state(&world.state).leases.check_balance(&incarnations);
    if wait_until(REBALANCE_TIMEOUT, || imbalance().is_none()).await {
        Ok(())
    } else {
        Err(imbalance().unwrap_or_default())
    }
}
