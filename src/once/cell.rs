//! The state that all clones of a `Once` share: the subscription and the lazily decoded value.

use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::DecodeError;
use crate::engine::client::View;
use crate::engine::state_machine::{CellName, Record, SlotKey, WatchKey};
use crate::error::OnceError;
use crate::id::{GroupId, StoreId};
use crate::node::Network;

use super::config::OnceConfig;
use super::decoder::Decoder;
use super::slot::{Slot, SlotKind};
use super::type_check::CellTypes;
use super::when::When;
use crate::subscription::Subscription;

/// A typed cache over a cell's untyped view.
///
/// Invariant: `value` is set at most once, and only from a committed record. `decoded` records that
/// decoding was attempted, and its error if it failed.
pub(super) struct Cell<T> {
    /// Separate from `decoded`, so that reading a decoded value takes a single check.
    value: OnceLock<T>,
    decoded: OnceLock<Result<(), DecodeError>>,
    pub(super) decoder: Decoder<T>,
    pub(super) subscription: Arc<Subscription>,
    pub(super) when: When,
    config: OnceConfig,
    kind: SlotKind,
}

impl<T> Cell<T> {
    pub(super) fn open(network: &Network, store_id: &StoreId, config: OnceConfig) -> Arc<Self>
    where
        T: Serialize + DeserializeOwned,
    {
        let config = config.resolve_encoding::<T>();
        let type_name = config.type_name_of::<T>();
        let group = GroupId::of_once(store_id, type_name);
        let name = CellName::new(store_id.clone(), type_name);
        let subscription = Arc::new(Subscription::named(
            network,
            WatchKey::for_group(group),
            name,
        ));
        let kind = if config.is_unchecked {
            SlotKind::Unchecked
        } else {
            SlotKind::Cell(CellTypes::new::<T>(store_id, &config).into())
        };

        Arc::new(Self {
            kind,
            value: OnceLock::new(),
            decoded: OnceLock::new(),
            decoder: Decoder::new(store_id, &config),
            when: When::new(subscription.view().clone(), subscription.clone()),
            subscription,
            config,
        })
    }

    pub(super) fn slot(&self) -> Slot<'_> {
        Slot {
            subscription: &self.subscription,
            // A cell is a group with one slot, whose key is empty.
            key: SlotKey::new(),
            config: &self.config,
            kind: &self.kind,
        }
    }

    pub(super) fn view(&self) -> &View {
        self.subscription.view()
    }

    /// Returns the value if this node has the decision and it decodes as a `T`.
    #[inline]
    pub(super) fn get(&self) -> Option<&T> {
        match self.value.get() {
            Some(value) => Some(value),
            None => self.get_slow(),
        }
    }

    /// Returns the value if this handle has decoded it. Never touches the disk.
    pub(super) fn cached(&self) -> Option<&T> {
        self.value.get()
    }

    #[cold]
    fn get_slow(&self) -> Option<&T> {
        self.outcome()?.ok()
    }

    /// Returns the decided value or its decode error, or `None` if this node has seen no decision.
    ///
    /// Falls back to the view, so the result never lags behind a version or reply that the caller
    /// has already observed. On a voter, that may block for up to a second while the view loads
    /// from disk.
    pub(super) fn outcome(&self) -> Option<Result<&T, &DecodeError>> {
        if let Some(value) = self.value.get() {
            return Some(Ok(value));
        }
        Some(self.decode_once(self.view().record()?))
    }

    /// Decodes the decided record on the first call, and returns the cached result afterwards.
    fn decode_once(&self, record: &Record) -> Result<&T, &DecodeError> {
        let decoded = self.decoded.get_or_init(|| {
            let value = self.decoder.decode(record).inspect_err(|error| {
                tracing::warn!(%error, "cannot decode the value of a cell");
            })?;

            // Cannot fail: only this closure sets the value, and it runs once.
            let _ = self.value.set(value);
            Ok(())
        });

        decoded.as_ref()?;
        Ok(self.cached().expect("a successful decode sets the value"))
    }

    /// Works like [`decode_once`](Self::decode_once) for a call that returns the error.
    pub(super) fn decode(&self, record: &Record) -> Result<&T, OnceError> {
        Ok(self.decode_once(record).map_err(Clone::clone)?)
    }

    /// Waits until this node has the decision, and decodes it.
    pub(super) async fn wait_for_value(&self) -> Result<&T, OnceError> {
        let conflict = async {
            match &self.kind {
                SlotKind::Cell(types) => types.wait_for_conflict(&self.subscription).boxed().await,
                _ => std::future::pending().await,
            }
        };
        let record = tokio::select! {
            biased;
            record = self.subscription.wait_for_record() => record?,
            found = conflict => return Err(found.into()),
        };
        self.decode(record)
    }
}
