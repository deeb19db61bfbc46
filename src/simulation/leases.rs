//! The lease workload: clients hold leases and share slots. Under any faults, no two clients rely
//! on one lease at the same time, and fencing tokens increase. After healing, every slot is soon
//! held.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::client::{SharedState, lock_state};
use super::records::SLOTS;
use super::states::checked;
use crate::Network;
use crate::error::OnceError;
use crate::lease::{Change, Leases};

/// The lease TTL. It is short, so that holders are replaced during a run.
const TTL: Duration = Duration::from_secs(1);

/// The number of lease names. It is small, to cause contention.
const NAMES: u32 = 3;

/// Acquires leases and holds them for a while.
pub(super) async fn run_lease_holder(
    state: SharedState,
    incarnation: u64,
    network: Network,
    mut rng: StdRng,
) {
    let leases = Leases::new(&network, "leases").ttl(TTL);
    while !lock_state(&state).stopped {
        let name = rng.random_range(0..NAMES);
        let acquire_timeout = Duration::from_millis(rng.random_range(1..2_000));
        let acquired = timeout(acquire_timeout, leases.acquire(name.to_string())).await;
        let lease = match acquired.map(|result| checked(&network, result)) {
            Ok(Ok(lease)) => lease,
            Ok(Err(OnceError::Refused(_) | OnceError::NetworkDown)) => return,
            Ok(Err(error)) => panic!("a lease: {error}"),
            Err(_) => continue,
        };
        let lease = Arc::new(lease);
        {
            let mut shared = lock_state(&state);
            let held = &mut shared.leases;
            held.acquired += 1;
            let mut violation = held.check_token(&name.to_string(), lease.token());
            let others = held.leases.entry(name).or_default();
            others.retain(|(_, other)| other.is_held());
            if let Some((other, _)) = others.first().filter(|_| lease.is_held()) {
                violation = Some(format!(
                    "lease {name} is held by incarnations {incarnation} and {other}"
                ));
            }
            others.push((incarnation, lease.clone()));
            shared.violations.extend(violation);
        }
        let hold_ms = rng.random_range(0..2 * TTL.as_millis() as u64);
        let _ = timeout(Duration::from_millis(hold_ms), lease.lost()).await;
        let held = lock_state(&state)
            .leases
            .leases
            .remove(&name)
            .unwrap_or_default();
        let others = held
            .into_iter()
            .filter(|(_, other)| !Arc::ptr_eq(other, &lease));
        let others: Vec<_> = others.collect();
        lock_state(&state).leases.leases.insert(name, others);
        if let Some(lease) = Arc::into_inner(lease)
            && rng.random_bool(0.5)
        {
            // If this fails, the lease is released in the background, as if it had been dropped.
            let _ = checked(&network, lease.release().await);
        }
    }
}

/// Participates in a share of slots until the process dies.
pub(super) async fn run_share_member(state: SharedState, incarnation: u64, network: Network) {
    lock_state(&state)
        .leases
        .slots
        .insert(incarnation, BTreeSet::new());
    let leases = Leases::new(&network, "slots").ttl(TTL);
    let Ok(mut share) = leases.share(0..SLOTS).await else {
        return;
    };
    while let Some(change) = share.next().await {
        let mut shared = lock_state(&state);
        let held = &mut shared.leases;
        let Some(own_slots) = held.slots.get_mut(&incarnation) else {
            return;
        };
        let violation = match change {
            Change::Gained(slot, token) => {
                let is_new = own_slots.insert(slot);
                held.gained += 1;
                let mut others = held
                    .slots
                    .iter()
                    .filter(|(other, _)| **other != incarnation);
                let other = others.find(|(_, slots)| slots.contains(&slot));
                let conflict = other.map(|(other, _)| {
                    format!("slot {slot} is held by incarnations {incarnation} and {other}")
                });
                let violation = held.check_token(&format!("slot {slot}"), token);
                let violation = violation.or(conflict);
                violation.or((!is_new).then(|| format!("slot {slot} was gained twice")))
            }
            Change::Lost(slot) => {
                let was_held = own_slots.remove(&slot);
                (!was_held).then(|| format!("slot {slot} was lost without being held"))
            }
        };
        shared.violations.extend(violation);
    }
}
