//! The subcommands.

pub(crate) mod api_port;
pub(crate) mod api_service;
pub(crate) mod backup;
pub(crate) mod cell;
pub(crate) mod cells;
pub(crate) mod credentials;
pub(crate) mod exempt;
pub(crate) mod init;
pub(crate) mod inspect;
pub(crate) mod jobs;
pub(crate) mod koncli_check;
pub(crate) mod lock;
pub(crate) mod members;
mod outdated_ticket;
mod ports;
pub(crate) mod repair;
pub(crate) mod run;
pub(crate) mod serve;
pub(crate) mod status;
mod task_names;
mod task_output;
pub(crate) mod tasks;
pub(crate) mod tickets;
pub(crate) mod upgrade;
