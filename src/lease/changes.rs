//! Reads a namespace's leases for a caller that keeps a copy of them: all at first, and then only
//! those that have changed. If the voter no longer knows which those are, all are read again.

use super::Leases;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, LeasesResponse, Response, StateQuery};
use crate::engine::state_machine::lease::{LeaseName, LeaseRow};
use crate::id::Version;

/// The position of a copy in the history of its namespace.
#[derive(Default)]
pub(super) struct LeaseCursor {
    /// The copy has every change up to this version. `None` before the first read.
    version: Option<Version>,
}

/// What brings a copy of the leases up to date.
pub(super) struct LeaseUpdate {
    /// The copy is then at least as recent as this version.
    pub(super) version: Version,
    /// Whether `rows` has all held leases, so that the copy must forget any other.
    pub(super) is_listing: bool,
    /// Leases with their current rows, including internal and free ones.
    pub(super) rows: Vec<(LeaseName, LeaseRow)>,
}

impl LeaseCursor {
    /// Reads the next update, at a version no older than what this node has seen. Cancel safe.
    pub(super) async fn read(&mut self, leases: &Leases) -> Result<LeaseUpdate, RequestError> {
        let seen = leases.subscription().view().cached_version();
        let as_of = AsOf::AtLeast(seen.max(self.version.unwrap_or_default()));

        let changes = match self.version {
            Some(after) => {
                let group = leases.group_id();
                let query = StateQuery::LeaseChanges { group, after };
                Some(leases.subscription().read(as_of, query).await?)
            }
            None => None,
        };

        let (is_listing, (version, rows)) = match changes {
            Some(Response::Leases(LeasesResponse::Changes {
                version,
                leases: rows,
            })) => (false, (version, rows)),
            _ => (true, leases.read(as_of, None).await?),
        };

        self.version = Some(version);
        Ok(LeaseUpdate {
            version,
            is_listing,
            rows,
        })
    }
}
