//! Keeps a moved or changed type from deciding a second cell under its store ID.
//!
//! Voters record the type name of each decided cell, and a call that finds its own cell empty
//! queries those. A write is checked by `apply` instead, which saves the query and also covers two
//! types that write at the same moment.
//!
//! Two cells may share a store ID if the handle has declared the other, or if both names are
//! standard. `apply` knows only the first rule, so a standard handle whose write is refused
//! declares the standard names that it finds, and repeats the write.
//!
//! Invariant: a conflict is reported only after a linearizable read has found this cell empty, so a
//! decided cell always opens.

use std::future::pending;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::WATCH_BACKOFF;
use crate::engine::client::OtherTypesResponse;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, RequestBody, StateQuery};
use crate::engine::state_machine::names::SIBLINGS_MAX;
use crate::engine::state_machine::{CellName, Op, Proposal, Reply, SlotKey};
use crate::error::{Difference, OnceError, TypeConflict};
use crate::executor::sleep;
use crate::id::{GroupId, StoreId, Version};
use crate::once::commit::commit_slot;
use crate::once::config::OnceConfig;
use crate::subscription::Subscription;
use crate::type_name::is_standard;

/// How long a call of a standard type waits before it looks for another type, which it does only
/// once. Most cells are of such types, and neither a brief wait nor an idle one may cost requests.
const STANDARD_WATCH_DELAY: Duration = Duration::from_secs(1);

/// The check of one cell.
pub(crate) struct CellTypes {
    store_id: StoreId,
    type_name: String,
    /// The compiler's name of the value type, which differs if the handle has pinned another.
    value_type: &'static str,
    siblings: Vec<String>,
    /// One waiting call at a time looks for a conflict, and the others share its finding.
    conflict: OnceCell<TypeConflict>,
}

impl CellTypes {
    pub(crate) fn new<T>(store_id: &StoreId, config: &OnceConfig) -> Self {
        Self {
            store_id: store_id.clone(),
            type_name: config.type_name_of::<T>().into(),
            value_type: std::any::type_name::<T>(),
            siblings: config.beside.clone(),
            conflict: OnceCell::new(),
        }
    }

    /// Fails if the cell is empty and its store ID has a conflicting cell as of `as_of`. Otherwise
    /// returns the types of the store ID's other cells. The cell's view may receive its value
    /// meanwhile.
    pub(crate) async fn check(
        &self,
        cell: &Subscription,
        as_of: AsOf,
        deadline: Instant,
    ) -> Result<Vec<String>, OnceError> {
        let query = StateQuery::OtherTypes(CellName::for_query(&self.store_id, &self.type_name));
        let request = RequestBody::Read { as_of, query };
        let OtherTypesResponse(types) = cell.request_until(request, deadline).await?;
        let Some(existing) = types.iter().find(|name| !self.may_coexist_with(name)) else {
            return Ok(types);
        };

        let view = cell.view();
        view.observe(&cell.read_key(&view.key, AsOf::Now).await?);
        if view.record().is_some() {
            return Ok(types);
        }

        Err(OnceError::TypeConflict(TypeConflict::new(
            Difference::CellType,
            &self.store_id,
            &self.type_name,
            existing,
            self.value_type,
        )))
    }

    fn may_coexist_with(&self, other: &String) -> bool {
        self.siblings.contains(other) || (is_standard(&self.type_name) && is_standard(other))
    }

    /// Commits a proposal for the cell, unless its store ID has a conflicting one. The reply has
    /// the cell's record.
    pub(crate) async fn commit(
        &self,
        cell: &Subscription,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Reply, OnceError> {
        let group_of = |sibling: &String| GroupId::of_once(&self.store_id, sibling);
        let mut siblings: Vec<_> = self.siblings.iter().map(group_of).collect();

        // The checks are boxed, because every write's future would otherwise have room for them.
        loop {
            let proposal = proposal.clone();
            let op = match cell.view().name.clone().map(Box::new) {
                Some(name) if siblings.len() <= SIBLINGS_MAX => Op::SetChecked {
                    proposal,
                    name,
                    siblings: siblings.clone(),
                },
                // The name cannot be recorded, or the siblings do not fit into a command.
                name => {
                    self.check(cell, AsOf::Now, deadline).boxed().await?;
                    Op::Set {
                        slot: SlotKey::new(),
                        proposal,
                        name,
                    }
                }
            };

            let reply = commit_slot(cell, op, deadline).await?;
            if reply.record.is_some() {
                return Ok(reply);
            }

            // `apply` has found another type. Each repetition declares at least one more.
            let as_of = AsOf::AtLeast(reply.version);
            let others = self.check(cell, as_of, deadline).boxed().await?;
            let mut found: Vec<_> = others.iter().map(group_of).collect();
            found.retain(|group| !siblings.contains(group));
            if found.is_empty() {
                return Err(RequestError::NO_RESPONSE.into());
            }
            siblings.append(&mut found);
        }
    }

    /// Waits until the empty cell has a conflict. Race it against the cell's value.
    pub(crate) async fn wait_for_conflict(&self, cell: &Subscription) -> TypeConflict {
        // An online view would have the value, so a decided cell costs no query.
        let mut online = cell.view().online();
        let _ = online.wait_for(|is_online| *is_online).await;

        let find = || async {
            let looks_once = is_standard(&self.type_name);
            if looks_once {
                sleep(STANDARD_WATCH_DELAY).await;
            }

            let mut backoff = WATCH_BACKOFF;
            loop {
                let stale = AsOf::AtLeast(Version::ZERO);
                match self.check(cell, stale, cell.deadline()).await {
                    Err(OnceError::TypeConflict(conflict)) => return conflict,
                    Ok(_) if looks_once => pending().await,
                    // The wait for the value reports any other failure that lasts.
                    _ => sleep(backoff.next_delay()).await,
                }
            }
        };
        self.conflict.get_or_init(find).await.clone()
    }
}
