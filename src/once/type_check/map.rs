//! Keeps a changed type or TTL from opening a second map under its store ID.
//!
//! Voters record no names for maps, so a map's first writer claims slots of an internal map:
//!
//! | Slot | Value |
//! |---|---|
//! | The store ID, followed by `/expiring` for an expiring map | The type name |
//! | The group ID, followed by `/key` | A standard key type that the type name does not show |
//! | A hash of the group ID and of another key type's name, followed by `/key` | That name |
//!
//! The slots are write-once, so of two builds that race, one finds the other's name. If both kinds
//! of map have a slot, the older one counts. A node checks each map once, before its first write
//! and before it confirms a miss.
//!
//! A key type that is not standard is never refused for its name, which cannot tell a moved type
//! from a changed one. It must [fit](KeyFit) the map's first keys instead. Its slot only says that
//! it has written to the map, which separates an enum that lacks a variant from another type.

use std::future::pending;
use std::ops::Bound::Included;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::try_join;
use futures::{FutureExt, TryFutureExt};
use tokio::time::Instant;

use super::WATCH_BACKOFF;
use super::key_fit::{KeyFit, ReadKey};
use crate::engine::client::{Client, CommitResponse, FromResponse, SlotsResponse};
use crate::engine::node_state::{MaybeOffline, RequestError};
use crate::engine::protocol::{AsOf, KeyState, RequestBody, StateQuery};
use crate::engine::state_machine::{
    Command, Decided, Op, Proposal, Range, Record, SlotKey, WatchKey,
};
use crate::error::{Difference, OnceError, TypeConflict};
use crate::executor::{sleep, timeout};
use crate::id::{GroupId, StoreId, UniqueId, Version};
use crate::node::Network;
use crate::node::checked_maps::{CheckedMaps, MapCheck};
use crate::subscription::fail_cooperatively;
use crate::type_name::{is_standard, split_pair};

/// Ends the slot of a key type.
pub(crate) const KEY_TYPE_SUFFIX: &[u8] = b"/key";

/// Stands for a key type that is not standard, or that a release before 0.2.0 has written.
const UNRECORDED_KEY_TYPE: &[u8] = b"unrecorded";

/// The check follows a caller's linearizable read, or ends in a claim, so it needs no quorum itself.
const STALE: AsOf = AsOf::AtLeast(Version::ZERO);

/// What a call is about to do with a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    Read,
    /// Records the map's types if it is the first under its store ID.
    Write,
}

/// What identifies a map, and whether it has passed the check.
pub(crate) struct MapTypes {
    pub(crate) store_id: StoreId,
    pub(crate) type_name: String,
    pub(crate) group: GroupId,
    /// The name of the key type, unless the handle has none.
    key_type: Option<&'static str>,
    value_type: &'static str,
    read_key: ReadKey,
    siblings: Vec<String>,
    /// Whether the check has passed for good, by [`Intent`].
    has_passed: [AtomicBool; 2],
}

impl MapTypes {
    pub(crate) fn new(store_id: StoreId, type_name: &str, is_expiring: bool) -> Self {
        let group = if is_expiring {
            GroupId::of_expiring_map(&store_id, type_name)
        } else {
            GroupId::of_map(&store_id, type_name)
        };
        Self {
            store_id,
            type_name: type_name.into(),
            group,
            key_type: None,
            value_type: "",
            read_key: |_| true,
            siblings: Vec::new(),
            has_passed: Default::default(),
        }
    }

    /// Makes every [`check`](Self::check) pass.
    pub(crate) fn unrefused(self) -> Self {
        self.has_passed[Intent::Write as usize].store(true, Ordering::Relaxed);
        self
    }

    /// Adds what only a typed handle has.
    pub(crate) fn typed<K, V>(mut self, read_key: ReadKey, siblings: &[String]) -> Self {
        self.read_key = read_key;
        self.key_type = Some(std::any::type_name::<K>());
        self.value_type = std::any::type_name::<V>();
        self.siblings = siblings.to_vec();
        self
    }

    /// Fails if this would be a second map under its store ID, or has other keys than the first.
    pub(crate) async fn check(
        self: &Arc<Self>,
        network: &Network,
        intent: Intent,
    ) -> Result<(), OnceError> {
        if self.has_passed(intent) {
            return Ok(());
        }
        self.check_on_node(network, intent).boxed().await
    }

    fn has_passed(&self, intent: Intent) -> bool {
        let has_passed = |it: Intent| self.has_passed[it as usize].load(Ordering::Relaxed);
        has_passed(Intent::Write) || has_passed(intent)
    }

    async fn check_on_node(
        self: &Arc<Self>,
        network: &Network,
        intent: Intent,
    ) -> Result<(), OnceError> {
        if intent == Intent::Write
            && let Err(denied) = network.client().authorize_write(self.group)
        {
            return fail_cooperatively(denied.into()).await;
        }

        let deadline = Instant::now() + network.write_timeout();
        let checking = async {
            loop {
                match self.start(network, intent, deadline).await {
                    // The check belonged to an earlier call, whose time has run out.
                    Ok(Err(error)) if error.is_offline() && Instant::now() < deadline => {}
                    Ok(passed) => return passed,
                    Err(_) => return fail_cooperatively(OnceError::NetworkDown).await,
                }
            }
        };

        let passed = timeout(network.write_timeout(), checking).await;
        if passed.map_err(|_| network.client().timeout_error())?? {
            self.has_passed[intent as usize].store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Starts the check on the node, or joins the one that is running or has passed.
    pub(crate) fn start(
        self: &Arc<Self>,
        network: &Network,
        intent: Intent,
        deadline: Instant,
    ) -> MapCheck {
        let id = UniqueId::from_bytes(*self.group.as_bytes()).derive([intent as u8]);
        let id = id.derive(self.key_type.unwrap_or_default());
        let id = id.derive(self.value_type);
        let id = self.siblings.iter().fold(id, |it, name| it.derive(name));

        CheckedMaps::join(network, id, || {
            let propose = |name: &str| Proposal {
                id: network.proposal_id(name.as_bytes()),
                value: name.as_bytes().into(),
                proposed_at_ms: network.clock().now_ms(),
            };
            let check = Check {
                client: network.client().clone(),
                map: self.clone(),
                intent,
                deadline,
                type_name: propose(&self.type_name),
                key_type: propose(self.key_type.unwrap_or_default()),
            };
            check.run()
        })
    }

    /// Runs a wait for the map's entries, unless the map turns out to have a conflict.
    pub(crate) async fn unless_conflict<T>(
        self: &Arc<Self>,
        network: &Network,
        wait: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, OnceError> {
        let conflict = async {
            let mut backoff = WATCH_BACKOFF;
            loop {
                match self.check(network, Intent::Read).await {
                    Err(conflict @ OnceError::TypeConflict(_)) => return conflict,
                    _ if self.has_passed(Intent::Read) => pending::<()>().await,
                    // The wait itself reports any other failure that lasts.
                    _ => sleep(backoff.next_delay()).await,
                }
            }
        };

        tokio::select! {
            biased;
            result = wait => Ok(result?),
            error = conflict => Err(error),
        }
    }

    /// Returns the slot with the first type name of the permanent or the expiring map.
    fn name_slot(&self, is_expiring: bool) -> SlotKey {
        let suffix: &[u8] = if is_expiring { b"/expiring" } else { b"" };
        [self.store_id.as_ref(), suffix].concat()
    }

    fn key_type_slot(&self) -> SlotKey {
        [&self.group.as_bytes()[..], KEY_TYPE_SUFFIX].concat()
    }

    /// Returns the slot which shows that a key type that is not standard has written to the map.
    fn writer_slot(&self, key_type: &str) -> SlotKey {
        let id = UniqueId::from_bytes(*self.group.as_bytes()).derive(key_type);
        [id.as_ref(), KEY_TYPE_SUFFIX].concat()
    }

    /// Compares this map with the first one of its kind, if any, and of the other kind.
    fn name_conflict(&self, names: &RecordedNames) -> Option<TypeConflict> {
        let first = names.same_kind.as_ref();
        let same_kind = first.and_then(|it| self.conflict(Difference::MapType, &it.proposal.value));
        if same_kind.is_some() {
            return same_kind;
        }

        let other = names.other_kind.as_ref();
        let older = other.filter(|it| first.is_none_or(|first| it.version < first.version))?;
        let is_expiring = !self.group.is_expiring_map();
        self.conflict(Difference::MapKind { is_expiring }, &older.proposal.value)
    }

    /// Returns the conflict with the type `existing`, unless that is a declared sibling.
    fn conflict(&self, difference: Difference, existing: &[u8]) -> Option<TypeConflict> {
        let existing = String::from_utf8_lossy(existing);
        let opened = match difference {
            Difference::KeyType => self.key_type?,
            _ => &self.type_name,
        };

        let is_kind = matches!(difference, Difference::MapKind { .. });
        let is_sibling = self.siblings.iter().any(|sibling| *sibling == existing);
        let is_conflict = (is_kind || opened != existing) && !is_sibling;
        is_conflict.then(|| {
            TypeConflict::new(
                difference,
                &self.store_id,
                opened,
                &existing,
                self.value_type,
            )
        })
    }
}

/// The first type names under a store ID: of the handle's kind of map, and of the other kind.
struct RecordedNames {
    same_kind: Option<Arc<Record>>,
    other_kind: Option<Arc<Record>>,
}

/// The best and the worst fit among a map's first keys. Both are `Valid` if it has none.
struct KeyFits {
    best: KeyFit,
    worst: KeyFit,
}

/// One run of the check. It holds no handle, so it does not keep the node running.
struct Check {
    client: Arc<Client>,
    map: Arc<MapTypes>,
    intent: Intent,
    deadline: Instant,
    /// The proposals for the slots, in case they are empty.
    type_name: Proposal,
    key_type: Proposal,
}

impl Check {
    /// Returns whether the map has passed for good. One that has no writer yet has not, because its
    /// first writer may still record another name.
    async fn run(self) -> Result<bool, OnceError> {
        let key_type = self.despite_full_disk(self.check_key_type().map_ok(|()| true));
        let name = self.despite_full_disk(self.check_name());
        let (has_key_type_passed, has_name_passed) = try_join(key_type, name).await?;
        Ok(has_key_type_passed && has_name_passed)
    }

    /// Keeps the keys of a written map usable if `check` has no room to record a missing name.
    async fn despite_full_disk(
        &self,
        check: impl Future<Output = Result<bool, OnceError>>,
    ) -> Result<bool, OnceError> {
        match check.await {
            Err(OnceError::DiskFull) if self.is_written(AsOf::Now).await? => Ok(false),
            result => result,
        }
    }

    /// Compares the type name with the recorded ones. That takes one read, unless the map is new.
    async fn check_name(&self) -> Result<bool, OnceError> {
        let is_expiring = self.map.group.is_expiring_map();
        let mut names = self.read_names().await?;

        if self.intent == Intent::Write
            && names.same_kind.is_none()
            && self.map.name_conflict(&names).is_none()
        {
            let slot = self.map.name_slot(is_expiring);
            names.same_kind = self.claim(slot, &self.type_name).await?;

            // The two kinds of map have separate slots, so only a read after the claim shows which
            // of them has won a race.
            let claimed = names.same_kind.as_ref();
            let as_of = claimed.map_or(STALE, |it| AsOf::AtLeast(it.version));
            names.other_kind = self.read(&self.map.name_slot(!is_expiring), as_of).await?;
        }

        // A map that has been written always opens.
        match self.map.name_conflict(&names) {
            None => Ok(names.same_kind.is_some() || self.is_written(STALE).await?),
            Some(_) if self.is_written(STALE).await? => Ok(true),
            Some(_) if self.is_written(AsOf::Now).await? => Ok(true),
            Some(conflict) => Err(conflict.into()),
        }
    }

    /// Reads the names of both kinds of map from one state.
    async fn read_names(&self) -> Result<RecordedNames, RequestError> {
        let [permanent, expiring] = [false, true].map(|it| Included(self.map.name_slot(it)));
        let range = Range::from_bounds(permanent, expiring);
        let slots = self.read_page(GroupId::map_types(), range, STALE).await?;

        let find = |is_expiring| {
            let slot = self.map.name_slot(is_expiring);
            let found = slots.iter().find(|(key, _)| *key == slot);
            found.map(|(_, record)| record.clone())
        };
        let is_expiring = self.map.group.is_expiring_map();
        Ok(RecordedNames {
            same_kind: find(is_expiring),
            other_kind: find(!is_expiring),
        })
    }

    async fn is_written(&self, as_of: AsOf) -> Result<bool, RequestError> {
        let map = WatchKey::for_group(self.map.group);
        Ok(self.read_key(map, as_of).await?.version > Version::ZERO)
    }

    async fn check_key_type(&self) -> Result<(), OnceError> {
        let named = split_pair(&self.map.type_name).map(|(key_type, _)| key_type);
        let Some(own) = self.map.key_type else {
            return Ok(());
        };
        if named == Some(own) {
            return self.check_named_key_type(own).await;
        }

        let known = match named.filter(|name| is_standard(name)) {
            Some(name) => Some(name.into()),
            None => self.recorded_key_type(STALE).await?,
        };
        let first = match known {
            Some(name) if is_standard(own) => Some(name),
            // A wrapper of the known type reads all its keys. Another type can decode some, as
            // `Uuid` does a string of 14 bytes.
            Some(name) => (self.fit_first_keys().await?.worst < KeyFit::Rejected).then_some(name),
            None if is_standard(own) => self.infer_standard_key_type().await?,
            None => self.infer_other_key_type(own).await?,
        };

        let conflict = first.and_then(|it| self.map.conflict(Difference::KeyType, &it));
        conflict.map_or(Ok(()), |it| Err(it.into()))
    }

    /// Checks the key type that the map is named after. One that is not standard keeps its name
    /// when its fields are edited, so it must still fit the first keys.
    async fn check_named_key_type(&self, own: &str) -> Result<(), OnceError> {
        if is_standard(own) {
            return Ok(());
        }

        let KeyFits { best, worst } = self.fit_first_keys().await?;
        let is_edited = best < KeyFit::Valid && worst == KeyFit::Foreign;
        match self.map.conflict(Difference::KeyType, UNRECORDED_KEY_TYPE) {
            Some(conflict) if is_edited => Err(conflict.into()),
            _ => Ok(()),
        }
    }

    /// Returns what to compare a standard key type with, if anything, in a map whose key type has
    /// no name yet. A writer records its type if that decodes all first keys, because a wrong
    /// record would lock out the right type.
    async fn infer_standard_key_type(&self) -> Result<Option<Vec<u8>>, RequestError> {
        let KeyFits { best, worst } = self.fit_first_keys().await?;
        if best < KeyFit::Valid {
            return self.foreign_key_type().await.map(Some);
        }

        if self.intent == Intent::Write && worst == KeyFit::Valid {
            let first = self.claim(self.map.key_type_slot(), &self.key_type).await?;
            return Ok(first.map(|record| record.proposal.value.to_vec()));
        }
        Ok(None)
    }

    /// Returns what to compare the key type `own` with, if anything, where neither it nor the map's
    /// key type is known to be standard. A writer records that its type has passed.
    async fn infer_other_key_type(&self, own: &str) -> Result<Option<Vec<u8>>, RequestError> {
        let slot = self.map.writer_slot(own);
        let (fits, recorded) = try_join(self.fit_first_keys(), self.read(&slot, STALE)).await?;

        let is_compatible = match (fits.best, fits.worst) {
            (KeyFit::Valid, _) | (_, KeyFit::Rejected) => true,
            (_, KeyFit::Unfinished) => self.read(&slot, AsOf::Now).await?.is_some(),
            _ => false,
        };
        if !is_compatible {
            return self.foreign_key_type().await.map(Some);
        }

        if self.intent == Intent::Write && recorded.is_none() {
            self.claim(slot, &self.key_type).await?;
        }
        Ok(None)
    }

    /// Returns the name of the type whose keys do not fit. It may have been recorded since the
    /// first read.
    async fn foreign_key_type(&self) -> Result<Vec<u8>, RequestError> {
        let recorded = self.recorded_key_type(AsOf::Now).await?;
        Ok(recorded.unwrap_or(UNRECORDED_KEY_TYPE.into()))
    }

    async fn recorded_key_type(&self, as_of: AsOf) -> Result<Option<Vec<u8>>, RequestError> {
        let first = self.read(&self.map.key_type_slot(), as_of).await?;
        Ok(first.map(|record| record.proposal.value.to_vec()))
    }

    /// Tries the handle's key type on the first page of the map.
    async fn fit_first_keys(&self) -> Result<KeyFits, RequestError> {
        let as_of = match self.intent {
            Intent::Read => STALE,
            Intent::Write => AsOf::Now,
        };
        let slots = self.read_page(self.map.group, Range::default(), as_of);
        let slots = slots.await?;

        let fit = |(key, _): &Decided| KeyFit::of(key, self.map.read_key);
        let fits = Vec::from_iter(slots.iter().map(fit));
        Ok(KeyFits {
            best: fits.iter().copied().max().unwrap_or(KeyFit::Valid),
            worst: fits.iter().copied().min().unwrap_or(KeyFit::Valid),
        })
    }

    async fn read_page(
        &self,
        group: GroupId,
        range: Range,
        as_of: AsOf,
    ) -> Result<Vec<Decided>, RequestError> {
        let query = StateQuery::Page { group, range };
        let page = self.client.read(as_of, query, self.deadline).await?;
        Ok(SlotsResponse::from_response(page)?.slots)
    }

    async fn read(&self, slot: &[u8], as_of: AsOf) -> Result<Option<Arc<Record>>, RequestError> {
        let key = WatchKey::new(GroupId::map_types(), slot.to_vec());
        Ok(self.read_key(key, as_of).await?.record)
    }

    async fn read_key(&self, key: WatchKey, as_of: AsOf) -> Result<KeyState, RequestError> {
        let query = StateQuery::Key(key);
        KeyState::from_response(self.client.read(as_of, query, self.deadline).await?)
    }

    /// Claims a slot, and returns its record.
    async fn claim(
        &self,
        slot: SlotKey,
        proposal: &Proposal,
    ) -> Result<Option<Arc<Record>>, RequestError> {
        let group = GroupId::map_types();
        let op = Op::Set {
            slot,
            proposal: proposal.clone(),
            name: None,
        };

        // Bypass `Client::propose`, so that the metrics do not count this as a proposal of the
        // application.
        let commit = RequestBody::Commit(Command { group, op }.encode());
        let response = self.client.request(commit, self.deadline).await?;
        Ok(CommitResponse::from_response(response)?.reply.record)
    }
}
