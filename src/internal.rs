//! The private items that the `once` command needs. They are not part of the API, and can change in
//! any release.
//!
//! The command's SQLite backend runs the same state machine as a cluster, and its HTTP API reads a
//! voter's state directly. Each module here mirrors the private module of the same name.

pub use crate::once::raw::{RawSlot, RawValue};
pub use crate::once::remote::{RemoteReservation, RemoteReserve};
pub use crate::task::voter_tasks::{TasksDelta, VoterTasks};

pub mod client {
    pub use crate::engine::client::RequestError;
}

pub mod clock {
    pub use crate::clock::Clock;
}

pub mod codec {
    pub use crate::codec::{
        MalformedError, VALUE_BYTES_CAP, decode_value, encode_value, is_self_describing,
    };
}

/// Values of `#[non_exhaustive]` types, which the command's unit tests cannot construct.
#[cfg(feature = "testing")]
pub mod fixtures {
    use crate::engine::peer::BrokenLink;
    use crate::engine::protocol::{MemberRole, MemberStatus};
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

pub mod id {
    pub use crate::id::{GroupKind, ProposalId};
}

pub mod job {
    pub use crate::job::command::{BEFORE_SPAWN, OUTER_CLUSTER};

    pub mod crypto {
        pub use crate::job::crypto::provider;
    }

    pub mod duration {
        pub use crate::job::duration::{format, parse};
    }

    pub mod explain {
        pub use crate::job::explain::{UPCOMING_RUNS_SHOWN, display_name};
    }

    pub mod json {
        pub use crate::job::json::without_rust_types;
    }

    pub mod new_job {
        pub use crate::job::new_job::NewJob;
    }

    pub mod view {
        pub use crate::job::view::{ExecutionView, JobView};
    }
}

pub mod lease {
    pub use crate::lease::queue::LeaseQueue;
}

pub mod node {
    pub mod join {
        pub use crate::node::join::briefly;
    }
}

pub mod protocol {
    pub use crate::engine::protocol::{
        AsOf, ObservedTask, Process, RequestBody, Response, StateQuery, TasksQuery, TasksResponse,
    };
}

pub mod server {
    pub use crate::engine::server::{
        AUDIT_TARGET, HEARTBEAT_INTERVAL_MS, LEADER_CHANGES_TARGET, LIVENESS_TIMEOUT_MS,
        QUORUM_TIMEOUT, Server,
    };

    pub mod leader {
        pub use crate::engine::server::leader::LeaderError;

        pub mod tasks {
            pub use crate::engine::server::leader::tasks::{TaskBackend, TaskLeader};
        }
    }

    pub mod local_tasks {
        pub use crate::engine::server::local_tasks::{catch_up, read_snapshot, subscribe_changes};
    }
}

pub mod state_machine {
    pub use crate::engine::state_machine::{
        CellName, Command, KeyRange, Op, Proposal, Record, Reply, Rows, RowsMut, SlotKey, WatchKey,
        apply, version,
    };

    pub mod lease {
        pub use crate::engine::state_machine::lease::{check_holder, check_lease_name};
    }

    pub mod slots {
        pub use crate::engine::state_machine::slots::record;
    }

    pub mod task {
        pub use crate::engine::state_machine::task::{
            ACTOR_BYTES_MAX, AttemptResult, AttemptRow, BaseTask, REASON_BYTES_MAX, TASKS_MAX,
            TaskCommand, TaskMetadata, TaskOrigin, TaskRefusal, TaskRow, TaskSpec, TaskStep,
            check_name, get,
        };

        pub mod listing {
            pub use crate::engine::state_machine::task::listing::{
                NamespaceDelta, delta, namespaces,
            };
        }
    }
}

pub mod storage {
    use rusqlite::ErrorCode;

    pub use crate::engine::storage::StorageError;

    // The orphan rule keeps this conversion out of the command.
    impl From<rusqlite::Error> for StorageError {
        fn from(error: rusqlite::Error) -> Self {
            let reason = error.to_string().into();
            if is_corruption(&error) {
                Self::Read(reason)
            } else {
                Self::Poisoned(reason)
            }
        }
    }

    pub fn is_corruption(error: &rusqlite::Error) -> bool {
        let code = error.sqlite_error_code();
        matches!(
            code,
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
        )
    }

    pub mod permissions {
        pub use crate::engine::storage::permissions::{create_dir, is_open_to_others, open};
    }
}

pub mod subscription {
    pub use crate::subscription::Subscription;
}

pub mod sync {
    pub use crate::sync::lock;
}

pub mod task {
    pub use crate::task::client::{TaskService, TaskServiceError, history, page_at};

    pub mod client {
        pub use crate::task::client::{TaskClaim, TaskClient};
    }
}

pub mod transport {
    pub use crate::engine::transport::RelayUrl;

    #[cfg(feature = "testing")]
    pub mod sim {
        pub use crate::engine::transport::sim::SimNet;
    }
}
