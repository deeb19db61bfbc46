//! Maps whose entries expire. An entry is an ordinary record, plus a [`Lifetime`] row and a row in
//! an index by deadline.
//!
//! Time alone changes nothing: an entry stays until a command that the leader stamped after its
//! deadline removes or replaces it. Expiry is therefore ordered with claims by the log.
//!
//! A proposal can reach the log more than once. Unlike a cell, a slot here becomes vacant again, so
//! late copies must be fenced off: see `Table::claim`.

use std::fmt;
use std::sync::Arc;

use super::groups;
use super::rows::{self, DEADLINE, LIFETIME, PURGED, RECORD, Rows, RowsMut};
use super::slots::{self, Proposal, Record, SLOT_BYTES_MAX, SlotKey, WatchKey};
use crate::codec::{AtMost, Decode, Encode, MalformedError};
use crate::id::{GroupId, Version};

/// The most slots in one [`ExpiringStep::Expire`].
pub(crate) const EXPIRE_SLOTS_MAX: usize = 256;

/// How long a slot remembers its last claim. Afterward the map's [`PURGED`] row takes over for all
/// such slots. Safety does not depend on this time, but it keeps that row in the past: otherwise a
/// map whose keys are claimed until they expire would reject every claim as stale.
pub(crate) const TOMBSTONE_MS: u64 = 10_000;

/// The leader's bounds on the time, in milliseconds since the Unix epoch. A TTL starts at the later
/// one and ends by the earlier one, so that uncertainty can only prolong it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct TimeBounds {
    pub(crate) earliest_ms: u64,
    pub(crate) latest_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExpiringCommand {
    /// Set by the leader, whatever the sender wrote.
    pub(crate) now: TimeBounds,
    pub(crate) step: ExpiringStep,
}

/// This is a log and wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ExpiringStep {
    Claim(ExpiringClaim),
    /// Removes each listed entry or tombstone that is due. Only the leader proposes this.
    Expire(AtMost<SlotKey, EXPIRE_SLOTS_MAX>),
}

/// Writes a proposal to a slot, unless the slot has an entry that is not due.
///
/// The reply has no record if the claim is stale. The sender then repeats it with the reply's
/// version, which a late copy cannot do.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExpiringClaim {
    pub(crate) slot: SlotKey,
    pub(crate) proposal: Proposal,
    pub(crate) ttl_ms: u64,
    /// A version that was committed before the claim was sent.
    pub(crate) read_version: Version,
}

impl ExpiringCommand {
    pub(crate) fn as_claim(&self) -> Option<&ExpiringClaim> {
        match &self.step {
            ExpiringStep::Claim(claim) => Some(claim),
            ExpiringStep::Expire(_) => None,
        }
    }

    pub(super) fn has_valid_slot(&self) -> bool {
        let claim = self.as_claim();
        claim.is_none_or(|claim| (1..=SLOT_BYTES_MAX).contains(&claim.slot.len()))
    }
}

/// Describes the command without revealing its keys or value.
impl fmt::Display for ExpiringCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.step {
            ExpiringStep::Claim(ExpiringClaim {
                proposal, ttl_ms, ..
            }) => {
                let bytes = proposal.value.len();
                write!(f, "set {:?}, {bytes} bytes, for {ttl_ms} ms", proposal.id)
            }
            ExpiringStep::Expire(slots) => write!(f, "expire {} entries", slots.len()),
        }
    }
}

/// The mutable part of an entry, or its tombstone. It is separate from the record, so that neither
/// a lost claim nor expiry has to copy the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Lifetime {
    /// The version of the record, or `None` in a tombstone.
    pub(crate) decided: Option<Version>,
    /// When the entry expires, or when the tombstone is purged.
    pub(crate) deadline_ms: u64,
    /// The last claim that won or lost against this entry.
    last_claim: Version,
    last_claim_ms: u64,
}

impl Lifetime {
    pub(crate) fn is_due(&self, now: TimeBounds) -> bool {
        self.deadline_ms <= now.earliest_ms
    }
}

/// A slot as a reader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EntryState {
    /// The version of the map.
    pub(crate) version: Version,
    /// The record and its deadline, which may have passed.
    pub(crate) entry: Option<(Arc<Record>, u64)>,
}

pub(crate) fn lifetime<R: Rows>(
    rows: &R,
    map: GroupId,
    slot: &[u8],
) -> Result<Option<Lifetime>, R::Error> {
    rows::find(rows, &rows::key(LIFETIME, map, slot))
}

pub(crate) fn entry<R: Rows>(rows: &R, key: &WatchKey) -> Result<EntryState, R::Error> {
    let entry = match lifetime(rows, key.group, &key.slot)? {
        Some(lifetime) => {
            let record = slots::record(rows, key.group, &key.slot)?;
            record.map(|record| (record, lifetime.deadline_ms))
        }
        None => None,
    };
    let version = slots::version(rows, key.group)?;
    Ok(EntryState { version, entry })
}

/// A page of the deadline index.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DuePage {
    /// Entries and tombstones that are due, earliest first.
    pub(crate) slots: Vec<WatchKey>,
    pub(crate) rest: Rest,
}

/// What follows a page of the deadline index.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Rest {
    #[default]
    Nothing,
    NotDue,
    /// More slots are due, starting at this cursor.
    Due(Vec<u8>),
}

/// Returns up to `slots_max` due slots of all maps, starting at `cursor`, which is empty at first.
pub(crate) fn due<R: Rows>(
    rows: &R,
    now: TimeBounds,
    cursor: &[u8],
    slots_max: usize,
) -> Result<DuePage, R::Error> {
    let keys = [&[DEADLINE], cursor].concat()..vec![DEADLINE + 1];

    // The visitor cannot return an error, so it stores one in `page` and stops the scan.
    let mut page = Ok(DuePage::default());
    rows.scan(&keys, &mut |key, _| {
        let Ok(DuePage { slots, rest }) = &mut page else {
            return false;
        };
        match parse_deadline_key(key) {
            Ok((deadline_ms, _)) if deadline_ms > now.earliest_ms => *rest = Rest::NotDue,
            Ok(_) if slots.len() == slots_max => *rest = Rest::Due(key[1..].to_vec()),
            Ok((_, slot)) => {
                slots.push(slot);
                return true;
            }
            Err(error) => page = Err(error),
        }
        false
    })?;
    Ok(page?)
}

/// Applies a command. For a claim, returns the slot's record afterward, unless the claim is stale.
pub(super) fn apply<R: RowsMut>(
    rows: &mut R,
    map: GroupId,
    version: Version,
    command: &ExpiringCommand,
) -> Result<Option<Arc<Record>>, R::Error> {
    let mut head = groups::head(rows, map)?;
    head.version = version;

    let mut table = Table {
        rows,
        map,
        head: &mut head,
        now: command.now,
    };
    let record = match &command.step {
        ExpiringStep::Claim(claim) => table.claim(claim)?,
        ExpiringStep::Expire(slots) => {
            table.expire(slots)?;
            None
        }
    };

    groups::put_head(rows, map, &head);
    Ok(record)
}

/// The rows of one map while a command is applied.
struct Table<'a, R> {
    rows: &'a mut R,
    map: GroupId,
    /// The map's head, whose version is already that of the command.
    head: &'a mut groups::GroupHead,
    now: TimeBounds,
}

impl<R: RowsMut> Table<'_, R> {
    /// Returns the slot's record after the claim, or `None` if the claim is stale.
    ///
    /// Retries and hedging can leave a copy of a claim in flight after its sender has a response.
    /// Suppose that A wins the slot at version 10, and B, which has seen version 10, loses at 11.
    /// The entry expires, and then a copy of B's claim arrives. If that won, the slot would hold a
    /// value whose sender had learned that it lost.
    ///
    /// The slot therefore remembers the version of its last claim, won or lost, and a vacant slot
    /// accepts only a claim whose sender had seen that version. The copy names 10, which is before
    /// 11, so it is stale. A new claim from a lagging node can be stale too, but its sender is
    /// still waiting and retries with the version from the reply.
    ///
    /// After expiry, that version moves to a tombstone, and later to the map's `PURGED` row, which
    /// keeps only the maximum over all slots. A version that is too high costs a retry, whereas one
    /// that is too low would let a copy win.
    fn claim(&mut self, claim: &ExpiringClaim) -> Result<Option<Arc<Record>>, R::Error> {
        let slot = &claim.slot;
        let version = self.head.version;
        let previous = lifetime(self.rows, self.map, slot)?;

        // The claim loses to an entry that has not expired.
        if let Some(mut live) = previous
            && live.decided.is_some()
            && !live.is_due(self.now)
        {
            live.last_claim = version;
            live.last_claim_ms = self.now.earliest_ms;
            self.put_lifetime(slot, &live);
            return slots::record(self.rows, self.map, slot);
        }

        // The slot is vacant, but the claim may be a late copy.
        let last_claim = match previous {
            Some(previous) => previous.last_claim,
            None => self.purged()?,
        };
        if claim.read_version < last_claim {
            return Ok(None);
        }

        // The claim wins, and replaces the expired entry or the tombstone.
        if let Some(previous) = &previous {
            self.remove(slot, previous);
        }

        let record = Arc::new(Record {
            proposal: claim.proposal.clone(),
            version,
        });
        let record_key = rows::key(RECORD, self.map, slot);
        self.rows.put(record_key, rows::pack(&record));
        groups::index_change(self.rows, self.map, version, slot);
        self.head.slots += 1;

        let lifetime = Lifetime {
            decided: Some(version),
            deadline_ms: self.now.latest_ms.saturating_add(claim.ttl_ms),
            last_claim: version,
            last_claim_ms: self.now.earliest_ms,
        };
        self.schedule(slot, &lifetime);
        Ok(Some(record))
    }

    /// Removes the entries and tombstones in `slots` that are due.
    fn expire(&mut self, slots: &[SlotKey]) -> Result<(), R::Error> {
        let mut purged = self.purged()?;
        for slot in slots {
            // The slot may have been claimed again since the leader listed it.
            let lifetime = lifetime(self.rows, self.map, slot)?;
            let Some(due) = lifetime.filter(|lifetime| lifetime.is_due(self.now)) else {
                continue;
            };
            self.remove(slot, &due);

            // A tombstone lasts until `TOMBSTONE_MS` after the slot's last claim. If that time has
            // passed, as it has when a tombstone itself is due, the `PURGED` row takes over.
            let tombstone = Lifetime {
                decided: None,
                deadline_ms: due.last_claim_ms.saturating_add(TOMBSTONE_MS),
                ..due
            };
            if tombstone.is_due(self.now) {
                purged = purged.max(due.last_claim);
            } else {
                self.schedule(slot, &tombstone);
            }
        }

        let purged_key = rows::key(PURGED, self.map, &[]);
        self.rows.put(purged_key, rows::pack(&purged));
        Ok(())
    }

    /// Returns the last claim of any slot that has no row.
    fn purged(&self) -> Result<Version, R::Error> {
        Ok(rows::find(self.rows, &rows::key(PURGED, self.map, &[]))?.unwrap_or_default())
    }

    /// Deletes all rows of an entry or tombstone.
    fn remove(&mut self, slot: &[u8], lifetime: &Lifetime) {
        self.rows.delete(rows::key(LIFETIME, self.map, slot));
        self.rows.delete(self.deadline_key(slot, lifetime));
        if let Some(decided) = lifetime.decided {
            self.rows.delete(rows::key(RECORD, self.map, slot));
            groups::unindex_change(self.rows, self.map, decided);
            self.head.slots = self.head.slots.saturating_sub(1);
        }
    }

    /// Writes a new lifetime and adds it to the deadline index.
    fn schedule(&mut self, slot: &[u8], lifetime: &Lifetime) {
        self.put_lifetime(slot, lifetime);
        self.rows.put(self.deadline_key(slot, lifetime), Vec::new());
    }

    fn put_lifetime(&mut self, slot: &[u8], lifetime: &Lifetime) {
        let key = rows::key(LIFETIME, self.map, slot);
        self.rows.put(key, rows::pack(lifetime));
    }

    fn deadline_key(&self, slot: &[u8], lifetime: &Lifetime) -> Vec<u8> {
        let deadline = lifetime.deadline_ms.to_be_bytes();
        [&[DEADLINE], &deadline[..], self.map.as_bytes(), slot].concat()
    }
}

/// Splits a key of the deadline index into its deadline and its slot.
pub(super) fn parse_deadline_key(key: &[u8]) -> Result<(u64, WatchKey), MalformedError> {
    let parse = || {
        let (deadline, rest) = key.get(1..)?.split_first_chunk()?;
        let (group, slot) = rest.split_first_chunk()?;
        let slot = WatchKey::new(GroupId::from_bytes(*group), slot.to_vec());
        Some((u64::from_be_bytes(*deadline), slot))
    };
    parse().ok_or_else(|| MalformedError::Body("a deadline index key is too short".into()))
}
