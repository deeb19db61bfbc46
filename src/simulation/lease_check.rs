//! The liveness check for leases, which runs after all faults have healed.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::client::on;
use super::world::{RECOVER, World, until};
use crate::lease::Leases;

/// How long a slot may be without a holder once all is well and a leader answers. Where the answer
/// to a hello was lost, the dialer gives up after 3 s, and the other side takes the link for a good
/// one until then. After that the ttl and a little more: a leader gives all sessions their full
/// time anew, also those of dead processes.
const HELD_WITHIN: Duration = Duration::from_secs(6);

/// The pause before a leader is asked again.
const AGAIN: Duration = Duration::from_millis(20);

/// All is well: every slot is held, by as many as there are.
pub(super) async fn check(world: &World) -> Result<(), String> {
    if !world.plan.has_leases {
        return Ok(());
    }
    let networks = world.networks();
    let leases = Leases::new(&networks[0], "slots");
    let is_led = async {
        while leases.holders().await.is_err() {
            sleep(AGAIN).await;
        }
    };
    if timeout(RECOVER, is_led).await.is_err() {
        return Err("no leader answers although all is well".into());
    }
    let lives: Vec<u64> = world.lives().map(|life| life.number).collect();
    let uneven = || on(&world.board).held.uneven(&lives);
    if until(HELD_WITHIN, || uneven().is_none()).await {
        Ok(())
    } else {
        Err(uneven().unwrap_or_default())
    }
}
