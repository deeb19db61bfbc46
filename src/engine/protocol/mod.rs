//! The wire messages between clients and servers: requests, responses and watch updates.
//!
//! bincode encodes by position, so released variants and fields must keep their order.

mod jobs;
mod leases;
pub(crate) mod members;
pub(crate) mod messages;
mod tasks;

pub use members::{MemberRole, MemberStatus};

pub(crate) use jobs::{
    JobDetails, JobWorkers, JobsQuery, JobsResponse, NotificationPage, ObservedJob,
};
pub(crate) use leases::{
    ClaimHint, LeasesQuery, LeasesResponse, RESERVATION_NAMESPACE, RESERVATIONS, Reserver,
    reservation_name,
};
pub(crate) use members::{Levels, MembersRequest};
pub use messages::{AsOf, RequestBody, Response, StateQuery};
pub(crate) use messages::{
    FRAME, FRAME_KEYS_MAX, HOPS_MAX, KeyState, KeyUpdate, LEVEL_TOO_LOW, Presence, Request,
    WatchRequest, WatchUpdate,
};
pub use tasks::{ObservedTask, Process, TasksQuery, TasksResponse};
