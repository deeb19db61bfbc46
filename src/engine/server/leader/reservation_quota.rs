//! Keeps one map from taking all of the leases that the cluster's reservations share.
//!
//! ```text
//! 0 ---- first come, first served ---- 18,000 -- 250 per map -- 19,000 -- nested only -- 20,000
//! ```
//!
//! An initializer holds its lease while a call inside it waits for another. Each level of nesting
//! therefore has allowances of its own, and may use half of the room that the previous level
//! leaves. Some call at the deepest level can then always finish.
//!
//! Only the limit of the namespace is part of the state machine. The rest is the leader's policy,
//! which it forgets when it restarts.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::protocol::Reserver;
use crate::engine::state_machine::Rows;
use crate::engine::state_machine::lease::{self, HELD_MAX, LeaseName};
use crate::id::GroupId;
use crate::sync::lock;

/// The number of leases that are granted first come, first served.
const UNRESTRICTED_MAX: u64 = 18_000;

/// The number of leases at the end of the namespace that only nested calls may take.
const NESTED_ROOM: u64 = 1_000;

/// How many leases one reserver may take beyond `UNRESTRICTED_MAX`.
const ALLOWANCE: usize = 250;

/// How often a used-up allowance is searched for free leases, however many requests arrive.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// With more reservers than this, all allowances start over, which bounds their memory.
const RESERVERS_MAX: usize = 1_024;

/// A guard that counts an acquisition while it is being written, and so is not yet among the held
/// leases.
pub(super) struct Writing {
    _in_total: Arc<()>,
    _in_allowance: Option<Arc<()>>,
}

/// The leases that one reserver has taken beyond `UNRESTRICTED_MAX`.
#[derive(Default)]
struct Allowance {
    /// The leases that were granted from it, each with a reference that is alive while its
    /// [`Writing`] exists.
    used: Vec<(LeaseName, Weak<()>)>,
    searched_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct ReservationQuota {
    /// Each [`Writing`] holds a clone, so the reference count shows how many exist.
    writing: Arc<()>,
    allowances: Mutex<HashMap<Reserver, Allowance>>,
}

impl ReservationQuota {
    /// Returns a guard if `reserver` may take the free lease `name`.
    pub(super) fn charge<R: Rows>(
        &self,
        rows: &R,
        group: GroupId,
        name: &str,
        reserver: Reserver,
    ) -> Result<Option<Writing>, R::Error> {
        let held = lease::held_count(rows, group)?;
        // The quota's own reference is no acquisition.
        let being_written = Arc::strong_count(&self.writing) as u64 - 1;
        let taken = held + being_written;
        let writing = |_in_allowance| Writing {
            _in_total: self.writing.clone(),
            _in_allowance,
        };

        let mut allowances = lock(&self.allowances);
        if taken < UNRESTRICTED_MAX || allowances.len() > RESERVERS_MAX {
            allowances.clear();
        }
        if taken < UNRESTRICTED_MAX {
            return Ok(Some(writing(None)));
        }

        // The top level leaves 1,000 leases to nested calls, the first nested level 500, and so on.
        let left_for_deeper_calls = NESTED_ROOM.unbounded_shr(reserver.depth.into());
        if taken >= HELD_MAX - left_for_deeper_calls {
            return Ok(None);
        }

        // The quota is not notified of releases, so a used-up allowance is searched for leases that
        // are neither held nor being written.
        let Allowance { used, searched_at } = allowances.entry(reserver).or_default();
        if used.len() >= ALLOWANCE && searched_at.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL) {
            *searched_at = Some(Instant::now());
            for (other, write) in std::mem::take(used) {
                let is_being_written = write.strong_count() > 0;
                if is_being_written || lease::get(rows, group, &other)?.held.is_some() {
                    used.push((other, write));
                }
            }
        }
        if used.len() >= ALLOWANCE {
            return Ok(None);
        }

        let guard = Arc::new(());
        used.push((name.into(), Arc::downgrade(&guard)));
        Ok(Some(writing(Some(guard))))
    }
}

#[cfg(test)]
mod tests;
