//! The `once` binary: a directory to run it in, and a cluster of `once serve` processes.

mod build;
mod cluster;
mod lab;

pub use build::{Build, released_program};
pub use cluster::{Cluster, NAMES};
pub use lab::{KillOnDrop, Lab, ended, ended_within, kill, signal, three_voters};
