//! Keeps a moved or renamed type from deciding a second cell under its store ID: see
//! [`TypeConflict`].
//!
//! Voters record the type name of each decided cell, and a call that finds its own cell empty
//! queries those. A write is checked by `apply` instead, which saves the query and also covers two
//! types that write at the same moment.
//!
//! Invariant: a conflict is reported only after a linearizable read has found this cell empty, so a
//! decided cell always opens.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::config::OnceConfig;
use crate::backoff::Backoff;
use crate::engine::client::OtherTypesResponse;
use crate::engine::protocol::{AsOf, RequestBody, StateQuery};
use crate::engine::state_machine::names::SIBLINGS_MAX;
use crate::engine::state_machine::{CellName, Op, Proposal};
use crate::error::{Difference, OnceError, TypeConflict};
use crate::executor::sleep;
use crate::id::{GroupId, StoreId, Version};
use crate::subscription::Subscription;
use crate::type_name::is_standard;

/// The delay before a waiting call looks for another type again. No subscription reports one, so it
/// is noticed after at most the time that the call had already waited.
pub(super) const WATCH_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// The check of one cell whose type name is not standard.
pub(crate) struct CellTypes {
    store_id: StoreId,
    name: CellName,
    siblings: Vec<String>,
    /// Held by the one waiting call that looks for other types, which leaves its finding in
    /// `conflict`.
    watching: Mutex<()>,
    conflict: OnceLock<TypeConflict>,
}

impl CellTypes {
    /// Returns `None` for a standard name, which needs no check.
    pub(super) fn of(
        store_id: &StoreId,
        type_name: &str,
        config: &OnceConfig,
    ) -> Option<Arc<Self>> {
        (!is_standard(type_name)).then(|| {
            Arc::new(Self {
                store_id: store_id.clone(),
                name: CellName::for_query(store_id, type_name),
                siblings: config.siblings().to_vec(),
                watching: Mutex::default(),
                conflict: OnceLock::new(),
            })
        })
    }

    /// Fails if the cell is empty and its store ID has a cell of another type as of `as_of`. The
    /// cell's view may receive its value meanwhile.
    pub(super) async fn check(
        &self,
        cell: &Subscription,
        as_of: AsOf,
        deadline: Instant,
    ) -> Result<(), OnceError> {
        let query = StateQuery::OtherTypes(self.name.clone());
        let request = RequestBody::Read { as_of, query };
        let OtherTypesResponse(types) = cell.request_until(request, deadline).await?;
        let Some(existing) = types.iter().find(|name| !self.siblings.contains(name)) else {
            return Ok(());
        };

        let view = cell.view();
        view.observe(&cell.read_key(&view.key, AsOf::Now).await?);
        if view.record().is_some() {
            return Ok(());
        }

        let opened = self.name.type_name();
        Err(TypeConflict::new(Difference::CellType, &self.store_id, opened, existing).into())
    }

    /// Returns the operation with which `apply` checks the write, unless the names exceed its
    /// limits.
    pub(super) fn checked_write(&self, cell: &Subscription, proposal: &Proposal) -> Option<Op> {
        // A view has no name if that cannot be recorded.
        let name = cell.view().name.as_ref()?;
        if self.siblings.len() > SIBLINGS_MAX {
            return None;
        }

        let group_of = |sibling: &String| GroupId::of_once(&self.store_id, sibling);
        Some(Op::SetChecked {
            proposal: proposal.clone(),
            name: Box::new(name.clone()),
            siblings: self.siblings.iter().map(group_of).collect(),
        })
    }

    /// Waits until the empty cell has a conflict. Race it against the cell's value.
    pub(super) async fn wait_for_conflict(&self, cell: &Subscription) -> TypeConflict {
        // An online view would have the value, so a decided cell costs no query.
        let mut online = cell.view().online();
        let _ = online.wait_for(|is_online| *is_online).await;

        let _watching = self.watching.lock().await;
        let mut backoff = WATCH_BACKOFF;
        loop {
            if let Some(conflict) = self.conflict.get() {
                return conflict.clone();
            }

            let stale = AsOf::AtLeast(Version::ZERO);
            match self.check(cell, stale, cell.deadline()).await {
                Err(OnceError::TypeConflict(conflict)) => drop(self.conflict.set(conflict)),
                // The wait for the value reports any other failure that lasts.
                Ok(()) | Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    }
}
