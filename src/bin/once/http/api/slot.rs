//! The extractor for requests that address a slot: a cell, or a key of a permanent or expiring map.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Path};
use hyper::Uri;
use hyper::http::request::Parts;
use raft_once::MapKey;
use raft_once::admin::Permission;
use raft_once::internal::RawSlot;
use serde::Deserialize;

use super::parameters::{Parameters, check_key, check_name};
use super::permissions::Permissions;
use super::{Api, extension};
use crate::cell_value::{CELL_TYPE, MAP_TYPE};
use crate::http::response::ApiError;
use crate::http::shedding::permits::RequestPermit;

/// A request for the slot that its path names. A handler calls [`Self::authorize`] first.
pub(super) struct SlotRequest {
    pub(super) slot: RawSlot,
    pub(super) permit: RequestPermit,
    permissions: Permissions,
    uri: Uri,
}

impl SlotRequest {
    /// Checks that the client has the `required` permission, and parses the `allowed` parameters.
    pub(super) fn authorize(
        &self,
        required: Permission,
        allowed: &[&str],
    ) -> Result<Parameters, ApiError> {
        self.permissions.check_slot(required, &self.slot)?;
        Parameters::parse(&self.uri, allowed)
    }
}

#[derive(Deserialize)]
struct SlotPath {
    name: String,
    /// Absent for a cell.
    key: Option<String>,
}

impl FromRequestParts<Arc<Api>> for SlotRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, ApiError> {
        let Path(SlotPath { name, key }) = Path::from_request_parts(parts, api).await?;
        let slot = match key {
            // Like `once cell`, this accepts any name.
            None => RawSlot::cell(&api.network, name.into(), CELL_TYPE),
            Some(key) => {
                check_name("name", &name)?;
                check_key(&key)?;

                let mut encoded = Vec::new();
                key.encode(&mut encoded);
                let open = if parts.uri.path().starts_with("/api/expiring-maps/") {
                    RawSlot::expiring_key
                } else {
                    RawSlot::map_key
                };
                open(&api.network, name.into(), MAP_TYPE, encoded)
            }
        };

        Ok(Self {
            slot,
            permit: extension(parts),
            permissions: extension(parts),
            uri: parts.uri.clone(),
        })
    }
}
