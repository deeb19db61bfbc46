//! The private items that the `once` command needs. They are not part of the API, and can change in
//! any release.
//!
//! Where the public API is not enough, prefer one narrow handle that keeps its logic in the library
//! to exporting the engine's parts.

pub mod inspect;
mod joint_stop;
mod local;
pub(crate) mod slots;
mod voter_tasks;

// Cells and maps for clients that run no node.
pub use crate::codec::{VALUE_BYTES_CAP, decode_value, encode_value, is_self_describing};
pub use slots::raw::{RawClaim, RawSlot, RawValue};
pub use slots::remote::{RemoteReservation, RemoteReserve};

// Tasks, in a cluster or in the local database.
pub use crate::engine::state_machine::task::listing::Removals;
pub use crate::engine::state_machine::task::{AttemptRow, TaskMetadata, TaskSpec};
pub use crate::task::client::{TaskClaim, TaskClient, history, page_at};
pub use voter_tasks::{TasksDelta, VoterTasks};

// What the local database implements, and the messages that it passes on.
pub use crate::codec::MalformedError;
pub use crate::engine::protocol::{Process, Response, TasksQuery, TasksResponse};
pub use crate::engine::state_machine::task::TaskCommand;
pub use crate::engine::state_machine::{KeyRange, Rows, RowsMut};
pub use crate::engine::storage::StorageError;
pub use crate::task::client::{TaskService, TaskServiceError};
pub use local::{ClaimLocks, LocalState, is_corruption};

// The processes of a command.
pub mod supervisor {
    pub use crate::supervisor::{
        INSIDE_ENV, MARKER_ENV, Process, ProcessEntry, ProcessTree, SETTLE_TIMEOUT, StopRequest,
        describe, exempt_this_process, has_proc, start_time,
    };
}

// Jobs.
pub use crate::job::action::command::{BEFORE_SPAWN, OUTER_CLUSTER, describe_exec_error};
pub use crate::job::action::output_log::JOB_OUTPUT_TARGET;
pub use crate::job::document::JobDocument;
pub use crate::job::explain::{UPCOMING_RUNS_SHOWN, display_name, explain_waiting_run};
pub use crate::job::new_job::NewJob;
pub use crate::job::view::{ExecutionView, JobView};

// Limits and constants on which the command must agree with the voters.
pub use crate::engine::server::{
    AUDIT_TARGET, HEARTBEAT_INTERVAL_MS, LEADER_CHANGES_TARGET, QUORUM_TIMEOUT,
};
pub use crate::engine::state_machine::lease::{check_holder, check_lease_name};
pub use crate::engine::state_machine::task::{
    ACTOR_BYTES_MAX, REASON_BYTES_MAX, TASKS_MAX, check_name,
};

// Why a node cannot serve, or a request has failed.
pub use crate::engine::node_state::{MaybeOffline, RequestError};
pub use crate::engine::peer::Diagnosis;
pub use crate::engine::peer::advice::{ALL_EMPTY_ADVICE, BOOTSTRAP_ID_FORM, RECOVERY_ADVICE};
pub use crate::engine::peer::reported_fault::ReportedFault;

// Backups that report their progress.
pub use crate::backup::file::{BackupFile, BackupStep};

// Starting a new cluster.
pub use crate::engine::peer::bootstrap::init::Initialized;
pub use crate::node::init::init_cluster;

// Joining a cluster, and waiting for a lock in it.
pub use crate::engine::transport::RelayUrl;
pub use crate::lease::queue::LeaseQueue;
pub use crate::node::join::briefly as join_briefly;

// Stopping voters and their clients together.
pub use joint_stop::{CommandGuard, drain_voter};

// Utilities.
pub use crate::backoff::Backoff;
pub use crate::job::json::without_rust_types;
pub use crate::sync::lock;
pub use crate::text::decode as decode_text;

pub mod crypto {
    pub use crate::job::action::crypto::provider;
}

pub mod duration {
    pub use crate::job::duration::{format, parse};
}

pub mod file_system {
    pub use crate::engine::storage::file_system::{
        ephemeral_storage, is_container_layer, network_type,
    };
}

pub mod permissions {
    pub use crate::engine::storage::permissions::{create_dir, is_open_to_others};
}

/// For the command's unit tests, which cannot construct values of `#[non_exhaustive]` types.
#[cfg(feature = "testing")]
pub mod fixtures {
    use crate::engine::peer::BrokenLink;
    use crate::engine::protocol::{MemberRole, MemberStatus};
    pub use crate::engine::transport::sim::SimNet;
    use crate::id::NodeId;

    pub fn member(name: &str, error: Option<&str>) -> MemberStatus {
        MemberStatus {
            name: name.into(),
            node_id: NodeId::from_u64(1),
            addr: String::new(),
            role: MemberRole::Voter,
            error: error.map(Into::into),
        }
    }

    pub fn broken_link(from: &str, to: &str) -> BrokenLink {
        BrokenLink {
            from: from.into(),
            to: to.into(),
            reason: String::new(),
        }
    }
}
