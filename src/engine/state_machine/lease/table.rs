//! Row storage for a namespace's leases and sessions.
//!
//! A freed lease keeps its row as a tombstone, so that a late `Acquire` is rejected. When
//! tombstones are purged, `LeaseTotals::purged` takes over for all of them.

use super::{Acquire, HELD_MAX, HeldLease, INTERNAL_PREFIX, LeaseName, LeaseRow, SessionId};
use crate::codec::{Decode, Encode, MalformedError};
use crate::engine::state_machine::rows::{
    self, LEASE, LEASE_TOTALS, PAGE_ROWS, Rows, RowsMut, SESSION, SESSION_LEASE,
};
use crate::id::{GroupId, Version};

/// The most lease rows in a namespace. At this limit the tombstones are purged.
pub(super) const NAMES_MAX: u64 = 2 * HELD_MAX;

/// How many names, from its own on, a release examines for another lease of its session. A session
/// whose leases lie further apart is scanned from its first one.
const NEARBY_NAMES: u64 = 16;

#[derive(Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct LeaseTotals {
    /// The number of lease rows, including tombstones.
    pub(super) names: u64,
    pub(super) held: u64,
    /// A lease without a row counts as freed at this version.
    pub(super) purged: Version,
}

/// A session's row, which exists while the session holds a lease.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct SessionRow {
    ttl_ms: u64,
}

/// Returns a lease's row. A name without a row counts as freed at `LeaseTotals::purged`.
pub(crate) fn get<R: Rows>(rows: &R, group: GroupId, name: &str) -> Result<LeaseRow, R::Error> {
    match rows::find(rows, &lease_key(group, name))? {
        Some(lease) => Ok(lease),
        None => Ok(LeaseRow {
            changed: totals(rows, group)?.purged,
            held: None,
        }),
    }
}

/// Returns whether a lease is held, or has been since tombstones were last purged.
pub(crate) fn has_row<R: Rows>(rows: &R, group: GroupId, name: &str) -> Result<bool, R::Error> {
    rows.contains(&lease_key(group, name))
}

/// Returns a page of held leases starting at name `from`, and the cursor of the next page.
pub(crate) fn page<R: Rows>(
    rows: &R,
    group: GroupId,
    from: &str,
) -> Result<rows::Page<(LeaseName, LeaseRow), LeaseName>, R::Error> {
    // A listing pays for every tombstone, unless it finds the held leases through their sessions.
    // That costs all held leases for each page, so it does not suit the readers of internal names,
    // which stop after their prefix.
    let LeaseTotals { names, held, .. } = totals(rows, group)?;
    let cost_by_session = held * held.div_ceil(PAGE_ROWS as u64);
    let is_mostly_tombstones = names > PAGE_ROWS as u64 && names > held + cost_by_session;
    if is_mostly_tombstones && !from.starts_with(INTERNAL_PREFIX) {
        return page_by_session(rows, group, from, held);
    }

    let (entries, next) = rows::page(rows, &rows::keys_from(LEASE, group, from.as_bytes()))?;
    let leases = entries.into_iter().map(|(key, value)| {
        let lease: LeaseRow = rows::unpack(&value)?;
        Ok((decode_name(rows::key_suffix(&key))?, lease))
    });
    let mut leases = leases.collect::<Result<Vec<_>, MalformedError>>()?;
    leases.retain(|(_, lease)| lease.held.is_some());

    let next = next
        .map(|key| decode_name(rows::key_suffix(&key)))
        .transpose()?;
    Ok((leases, next))
}

/// Works like [`page`] in a namespace with `held` leases, but reads no tombstone.
fn page_by_session<R: Rows>(
    rows: &R,
    group: GroupId,
    from: &str,
    held: u64,
) -> Result<rows::Page<(LeaseName, LeaseRow), LeaseName>, R::Error> {
    // Stop at the last held lease, because a scan also passes the rows that were deleted lately.
    let mut keys = Vec::new();
    if held > 0 {
        rows.scan(&rows::group_keys(SESSION_LEASE, group), &mut |key, _| {
            keys.push(key.to_vec());
            (keys.len() as u64) < held
        })?;
    }

    let names = keys.iter().map(|key| {
        let suffix = rows::key_suffix(key);
        let (_, name) = rows::unpack_prefix::<SessionId>(suffix)?;
        decode_name(name)
    });
    let mut names = names.collect::<Result<Vec<_>, _>>()?;
    names.retain(|name| name.as_str() >= from);
    names.sort_unstable();

    let next = names.get(PAGE_ROWS).cloned();
    names.truncate(PAGE_ROWS);
    Ok((get_all(rows, group, names)?, next))
}

/// Returns the rows of the leases with these names, whether or not they are held.
pub(crate) fn get_all<R: Rows>(
    rows: &R,
    group: GroupId,
    names: impl IntoIterator<Item = LeaseName>,
) -> Result<Vec<(LeaseName, LeaseRow)>, R::Error> {
    let mut leases = Vec::new();
    for name in names {
        let lease = get(rows, group, &name)?;
        leases.push((name, lease));
    }
    Ok(leases)
}

/// A stored session: its namespace, its ID and its TTL in milliseconds.
type StoredSession = (GroupId, SessionId, u64);

/// Returns a page of the sessions of all namespaces, and the cursor of the next page. The first
/// page has the empty cursor.
pub(crate) fn sessions<R: Rows>(
    rows: &R,
    cursor: Vec<u8>,
) -> Result<rows::Page<StoredSession, Vec<u8>>, R::Error> {
    let keys = cursor.max(vec![SESSION])..vec![SESSION + 1];
    let (entries, next) = rows::page(rows, &keys)?;

    let mut sessions = Vec::with_capacity(entries.len());
    for (key, value) in entries {
        let session: SessionRow = rows::unpack(&value)?;
        let group = key
            .get(1..)
            .and_then(|key| key.first_chunk())
            .ok_or(MalformedError::Body("a session's key has no group".into()))?;
        let id = rows::unpack(rows::key_suffix(&key))?;
        sessions.push((GroupId::from_bytes(*group), id, session.ttl_ms));
    }
    Ok((sessions, next))
}

/// Returns whether the session holds any lease.
pub(crate) fn has_session<R: Rows>(
    rows: &R,
    group: GroupId,
    session: SessionId,
) -> Result<bool, R::Error> {
    rows.contains(&session_key(group, session))
}

pub(crate) fn held_count<R: Rows>(rows: &R, group: GroupId) -> Result<u64, R::Error> {
    Ok(totals(rows, group)?.held)
}

pub(super) fn totals<R: Rows>(rows: &R, group: GroupId) -> Result<LeaseTotals, R::Error> {
    Ok(rows::find(rows, &rows::key(LEASE_TOTALS, group, &[]))?.unwrap_or_default())
}

/// Returns whether `lease`, the stored row, can be acquired within `HELD_MAX`. Purges tombstones if
/// the table is full.
pub(super) fn make_room<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    lease: &LeaseRow,
) -> Result<bool, R::Error> {
    let totals = totals(rows, group)?;
    if lease.held.is_none() && totals.held >= HELD_MAX {
        return Ok(false);
    }

    if totals.names >= NAMES_MAX {
        purge_tombstones(rows, group, version)?;
    }
    Ok(true)
}

/// Deletes the rows of all free leases.
fn purge_tombstones<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
) -> Result<(), R::Error> {
    let mut keys = rows::group_keys(LEASE, group);
    loop {
        let (entries, next) = rows::page(rows, &keys)?;
        for (key, value) in entries {
            if rows::unpack::<LeaseRow>(&value)?.held.is_none() {
                rows.delete(key);
            }
        }
        match next {
            Some(next) => keys.start = next,
            None => break,
        }
    }

    let held = totals(rows, group)?.held;
    let totals = LeaseTotals {
        names: held,
        held,
        purged: version,
    };
    put_totals(rows, group, &totals);
    Ok(())
}

/// Grants a free lease to the session.
pub(super) fn grant<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    session: SessionId,
    request: &Acquire,
) -> Result<(), R::Error> {
    let key = lease_key(group, &request.name);
    let mut totals = totals(rows, group)?;
    if !rows.contains(&key)? {
        totals.names += 1;
    }
    totals.held += 1;
    put_totals(rows, group, &totals);

    let lease = LeaseRow {
        changed: version,
        held: Some(HeldLease {
            session,
            claim: request.claim,
            holder: request.holder.clone(),
        }),
    };
    rows.put(key, rows::pack(&lease));

    rows.put(session_lease_key(group, session, &request.name), Vec::new());
    let ttl_ms = request.ttl_ms;
    rows.put(
        session_key(group, session),
        rows::pack(&SessionRow { ttl_ms }),
    );
    Ok(())
}

/// Frees a lease whose stored row is `lease`. A session ends with its last lease.
pub(super) fn free<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    name: &str,
    lease: &LeaseRow,
) -> Result<(), R::Error> {
    let mut totals = totals(rows, group)?;

    // A name without a row gets no tombstone. Raising `purged` fences off a late `Acquire` instead.
    if !has_row(rows, group, name)? {
        totals.purged = version;
        put_totals(rows, group, &totals);
        return Ok(());
    }

    put_free(rows, group, version, name);
    let Some(held) = &lease.held else {
        return Ok(());
    };

    totals.held = totals.held.saturating_sub(1);
    put_totals(rows, group, &totals);
    rows.delete(session_lease_key(group, held.session, name));

    // A scan of the session's leases passes all rows that were deleted lately. That alone would
    // take quadratic time for many leases that are released in the order of their names.
    if totals.held > NEARBY_NAMES && holds_nearby(rows, group, held.session, name)? {
        return Ok(());
    }

    if !holds_more_than(rows, group, held.session, 0)? {
        rows.delete(session_key(group, held.session));
    }
    Ok(())
}

/// Returns whether the session holds one of the first names from `from` on.
fn holds_nearby<R: Rows>(
    rows: &R,
    group: GroupId,
    session: SessionId,
    from: &str,
) -> Result<bool, R::Error> {
    let mut examined = 0;
    let mut is_found = false;
    let keys = rows::keys_from(LEASE, group, from.as_bytes());
    rows.scan(&keys, &mut |_, value| {
        let held = rows::unpack::<LeaseRow>(value).ok().and_then(|it| it.held);
        is_found = held.is_some_and(|held| held.session == session);
        examined += 1;
        !is_found && examined < NEARBY_NAMES
    })?;
    Ok(is_found)
}

/// Returns the names of a session's leases, of which there are at most [`HELD_MAX`].
pub(super) fn held_by<R: Rows>(
    rows: &R,
    group: GroupId,
    session: SessionId,
) -> Result<Vec<LeaseName>, R::Error> {
    let mut keys = session_lease_keys(group, session);
    let prefix_len = keys.start.len();

    let mut names = Vec::new();
    loop {
        let (entries, next) = rows::page(rows, &keys)?;
        for (key, _) in entries {
            names.push(decode_name(key.get(prefix_len..).unwrap_or_default())?);
        }
        match next {
            Some(next) => keys.start = next,
            None => return Ok(names),
        }
    }
}

pub(super) fn holds_more_than<R: Rows>(
    rows: &R,
    group: GroupId,
    session: SessionId,
    leases: usize,
) -> Result<bool, R::Error> {
    let mut count = 0;
    rows.scan(&session_lease_keys(group, session), &mut |_, _| {
        count += 1;
        count <= leases
    })?;
    Ok(count > leases)
}

/// Frees all leases of a session. Returns whether there were any.
pub(super) fn end_session<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    session: SessionId,
) -> Result<bool, R::Error> {
    if !has_session(rows, group, session)? {
        return Ok(false);
    }

    let names = held_by(rows, group, session)?;
    for name in &names {
        put_free(rows, group, version, name);
        rows.delete(session_lease_key(group, session, name));
    }
    rows.delete(session_key(group, session));

    let mut totals = totals(rows, group)?;
    totals.held = totals.held.saturating_sub(names.len() as u64);
    put_totals(rows, group, &totals);
    Ok(true)
}

fn put_free<R: RowsMut>(rows: &mut R, group: GroupId, version: Version, name: &str) {
    let lease = LeaseRow {
        changed: version,
        held: None,
    };
    rows.put(lease_key(group, name), rows::pack(&lease));
}

fn put_totals<R: RowsMut>(rows: &mut R, group: GroupId, totals: &LeaseTotals) {
    rows.put(rows::key(LEASE_TOTALS, group, &[]), rows::pack(totals));
}

fn lease_key(group: GroupId, name: &str) -> Vec<u8> {
    rows::key(LEASE, group, name.as_bytes())
}

fn session_key(group: GroupId, session: SessionId) -> Vec<u8> {
    rows::key(SESSION, group, &rows::pack(&session))
}

fn session_lease_key(group: GroupId, session: SessionId, name: &str) -> Vec<u8> {
    let suffix = [&rows::pack(&session), name.as_bytes()].concat();
    rows::key(SESSION_LEASE, group, &suffix)
}

fn session_lease_keys(group: GroupId, session: SessionId) -> rows::KeyRange {
    let prefix = session_lease_key(group, session, "");
    prefix.clone()..rows::prefix_end(prefix)
}

fn decode_name(bytes: &[u8]) -> Result<LeaseName, MalformedError> {
    let name = String::from_utf8(bytes.to_vec());
    name.map_err(|_| MalformedError::Body("a lease name is not valid UTF-8".into()))
}
