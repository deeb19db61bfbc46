//! The wire messages between clients and servers: requests, responses and watch updates.
//!
//! bincode encodes by position, so released variants and fields must keep their order.

mod jobs;
mod leases;
pub(crate) mod members;
pub(crate) mod messages;
mod tasks;

pub use members::{MemberRole, MemberStatus};

pub(crate) use jobs::{JobMore, JobSeen, JobWorkers, JobsAnswer, JobsQuery, NotificationPage};
pub(crate) use leases::{LeasesAnswer, LeasesQuery};
pub(crate) use members::{Levels, MembersAsk};
pub use messages::{AsOf, Ask, Response, StateQuery};
pub(crate) use messages::{
    FRAME, Follow, HOPS_MAX, News, PLACES_A_FRAME, PlaceNews, PlaceState, Request,
};
pub use tasks::{Process, Seen, TasksAnswer, TasksQuery};
