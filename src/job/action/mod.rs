//! What a job does when it runs: an HTTP call or a command.
//!
//! Start with `call.rs`, which runs either kind.

pub(super) mod call;
#[cfg_attr(not(unix), path = "no_command.rs")]
pub(crate) mod command;
mod credentials;
pub(crate) mod crypto;
mod html;
pub(crate) mod output_log;
pub(super) mod response;
#[cfg(unix)]
pub(super) mod supervised;
pub(super) mod targets;
