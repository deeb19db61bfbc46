//! Programs that hold leases, and programs that share slots. Whatever happens, no two rely on one
//! lease at the same time, and tokens grow. When all is well again, every slot is soon held.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::client::{Board, on};
use super::records::SLOTS;
use crate::Network;
use crate::lease::{Change, LeaseError, Leases};

/// Short, so that holders are replaced while a run lasts.
const TTL: Duration = Duration::from_secs(1);

/// Few names, so that programs meet.
const NAMES: u32 = 3;

/// Acquires leases and holds them for a while.
pub(super) async fn hold(board: Board, life: u64, network: Network, mut chance: StdRng) {
    let leases = Leases::new(&network, "leases").ttl(TTL);
    while !on(&board).stopped {
        let name = chance.random_range(0..NAMES);
        let patience = Duration::from_millis(chance.random_range(1..2_000));
        let acquired = timeout(patience, leases.acquire(name.to_string())).await;
        let lease = match acquired {
            Ok(Ok(lease)) => lease,
            Ok(Err(LeaseError::NetworkDown)) => return,
            Ok(Err(error)) => panic!("a lease: {error}"),
            Err(_) => continue,
        };
        let lease = Arc::new(lease);
        {
            let mut shared = on(&board);
            let held = &mut shared.held;
            held.acquired += 1;
            let mut wrong = held.check_token(&name.to_string(), lease.token());
            let others = held.leases.entry(name).or_default();
            others.retain(|(_, other)| other.is_held());
            if let Some((other, _)) = others.first().filter(|_| lease.is_held()) {
                wrong = Some(format!(
                    "lease {name} is held in life {life} and in life {other}"
                ));
            }
            others.push((life, lease.clone()));
            shared.wrong.extend(wrong);
        }
        let hold_ms = chance.random_range(0..2 * TTL.as_millis() as u64);
        let _ = timeout(Duration::from_millis(hold_ms), lease.lost()).await;
        let held = on(&board).held.leases.remove(&name).unwrap_or_default();
        let others = held
            .into_iter()
            .filter(|(_, other)| !Arc::ptr_eq(other, &lease));
        let others: Vec<_> = others.collect();
        on(&board).held.leases.insert(name, others);
        if let Some(lease) = Arc::into_inner(lease)
            && chance.random_bool(0.5)
        {
            // If nobody answers it is released in the background, as if it was dropped.
            let _ = lease.release().await;
        }
    }
}

/// Takes part in a share until the process dies.
pub(super) async fn take_part(board: Board, life: u64, network: Network) {
    on(&board).held.slots.insert(life, BTreeSet::new());
    let leases = Leases::new(&network, "slots").ttl(TTL);
    let Ok(mut share) = leases.share(0..SLOTS).await else {
        return;
    };
    while let Some(change) = share.next().await {
        let mut shared = on(&board);
        let held = &mut shared.held;
        let Some(mine) = held.slots.get_mut(&life) else {
            return;
        };
        let wrong = match change {
            Change::Gained(slot, token) => {
                let is_new = mine.insert(slot);
                held.gained += 1;
                let mut others = held.slots.iter().filter(|(other, _)| **other != life);
                let other = others.find(|(_, slots)| slots.contains(&slot));
                let double = other
                    .map(|(other, _)| format!("slot {slot} is held in life {life} and {other}"));
                let wrong = held.check_token(&format!("slot {slot}"), token);
                let wrong = wrong.or(double);
                wrong.or((!is_new).then(|| format!("slot {slot} was gained twice")))
            }
            Change::Lost(slot) => {
                let was_held = mine.remove(&slot);
                (!was_held).then(|| format!("slot {slot} was lost, and not held"))
            }
        };
        shared.wrong.extend(wrong);
    }
}
