//! How `once` and a worker signal, find and end the processes of a command.

#[cfg(target_os = "linux")]
mod descendants;
#[cfg(target_os = "linux")]
mod exemptions;
#[cfg(target_os = "linux")]
mod interruptions;
#[cfg(target_os = "linux")]
mod killed_lock;
#[cfg(target_os = "linux")]
mod log_filters;
mod nested;
#[cfg(target_os = "linux")]
mod nested_stops;
mod pipelines;
#[cfg(target_os = "linux")]
mod proc_reads;
#[cfg(target_os = "linux")]
mod real_programs;
pub(crate) mod signals;
pub(crate) mod terminal;
#[cfg(target_os = "linux")]
mod unreadable_proc;
#[cfg(target_os = "linux")]
mod whole_work;
