//! What all clones of one handle share: the decoded value, and the way to the cell.

use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;

use crate::codec::{DecodeError, decode_value};
use crate::engine::client::{NoAnswer, View};
use crate::engine::state_machine::{CellName, Place, Record, SlotKey};
use crate::id::{GroupId, StoreId};
use crate::node::Network;

use super::config::OnceConfig;
use super::slot::{SlotOwner, SlotWriter, catch_up};
use super::when::When;
use crate::subscription::PlaceHandle;

/// The typed side of a group.
///
/// Invariant: a value is stored in `value` only from a committed record, at most once; `decoded`
/// says that this was tried, and why it failed if it did.
pub(super) struct Cell<T> {
    /// First, so that a read touches as little memory as possible.
    value: OnceLock<T>,
    decoded: OnceLock<Result<(), DecodeError>>,
    decode: fn(&[u8]) -> Result<T, DecodeError>,
    hold: Arc<PlaceHandle>,
    pub(super) when: When,
    config: OnceConfig,
}

impl<T> Cell<T> {
    pub(super) fn open(network: &Network, store_id: &StoreId, config: OnceConfig) -> Self
    where
        T: DeserializeOwned,
    {
        let type_name = config.type_name_of::<T>();
        let group = GroupId::of_once(store_id, type_name);
        let name = CellName::new(store_id.clone(), type_name);
        let hold = Arc::new(PlaceHandle::named(network, Place::of_group(group), name));
        Self {
            value: OnceLock::new(),
            decoded: OnceLock::new(),
            decode: decode_value::<T>,
            when: When::new(hold.view().clone(), hold.clone()),
            hold,
            config,
        }
    }

    pub(super) fn writer(&self) -> SlotWriter<'_> {
        SlotWriter {
            hold: &self.hold,
            slot: SlotKey::new(),
            config: &self.config,
            owner: SlotOwner::Cell,
        }
    }

    pub(super) fn network(&self) -> &Network {
        self.hold.network()
    }

    pub(super) fn view(&self) -> &View {
        self.hold.view()
    }

    pub(super) fn group(&self) -> GroupId {
        self.hold.group()
    }

    /// The value, if it is decided, known here, and a `T`.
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

    /// The decided value, or why it is none; `None` while nothing is known to be decided.
    ///
    /// It asks the view too, and so never lags behind what the view has told others: a version
    /// that was waited for, a reply.
    pub(super) fn outcome(&self) -> Option<Result<&T, &DecodeError>> {
        if let Some(value) = self.value.get() {
            return Some(Ok(value));
        }
        Some(self.decide(self.view().record()?))
    }

    /// Takes in the decided record: decodes it, once.
    pub(super) fn decide(&self, record: &Record) -> Result<&T, &DecodeError> {
        let bytes = &record.proposal.value;
        let decoded = self.decoded.get_or_init(|| {
            match (self.decode)(bytes) {
                Ok(value) => {
                    // Empty until now: only this closure sets it, and it runs once.
                    let _ = self.value.set(value);
                    Ok(())
                }
                Err(error) => {
                    let store_id = self.view().name.as_ref().map(CellName::store);
                    tracing::warn!(store_id, group = ?self.group(), %error, "a cell cannot be read here");
                    Err(error)
                }
            }
        });
        match (self.value.get(), decoded) {
            (Some(value), _) => Ok(value),
            (None, Err(error)) => Err(error),
            (None, Ok(())) => unreachable!("decoded without an error, so the value was set"),
        }
    }

    /// Waits until something is decided and known here.
    pub(super) async fn decided(&self) -> Result<&T, &DecodeError> {
        self.decide(self.view().decided().await)
    }

    /// Everything that was committed before the call is known here after it.
    pub(super) async fn catch_up(&self) -> Result<(), NoAnswer> {
        catch_up(&self.hold).await
    }

    /// The result of `work`, unless the network goes down before there is one.
    pub(super) async fn unless_down<O>(
        &self,
        work: impl Future<Output = O>,
    ) -> Result<O, NoAnswer> {
        self.hold.unless_down(work).await
    }
}
