//! Deterministic simulation testing. Whole clusters run their real code on one thread, with a
//! simulated network, simulated disks and a paused clock. One seed drives all randomness, so the
//! same seed reproduces the same history.
//!
//! - `plan`: the parameters that a seed selects
//! - `world`: the nodes, and how they start and crash
//! - `first_start`: the operator who lets the empty voters start their cluster
//! - `faults`, `clocks`, `disks`, `copies`, `rollbacks`, `polls`, `slow`, `overload`: fault
//!   injection
//! - `client`, `subscriber`, `tasks`, `leases`, `jobs`, `expiring`, `reservations`, `members`,
//!   `burst`: workloads
//! - `mixed`, `mixed_run`: a workload that combines calls with load, cancellation and shutdown
//! - `liveness`: faults that never end, beside a quorum that must make progress
//! - `lost_disks`: disks that are lost together or in turn, under each setting for an empty disk
//! - `full_disks`: disks that fill while reservations are held
//! - `starvation`: calls that admission must not hold back, beside a burst or on slow disks
//! - `twins`: two builds that name a type differently
//! - `states`: checks each node's state against its errors and health checks
//! - `run`: runs one seed and checks the result
//!
//! Start reading at `run::run`.
//!
//! # What is simulated
//!
//! A run has 1, 3 or 5 voters and up to 2 observers. Each workload's file states what it checks.
//! Meanwhile:
//!
//! - Messages are lost, duplicated, delayed and reordered. Connections fail in one or both
//!   directions.
//! - Processes are paused, or killed at any poll. Power fails at any disk write, and unsynced data
//!   is lost or torn.
//! - Disks are slow, hang, fail, fill up, are swapped for an empty disk, or are rolled back to a
//!   copy.
//! - An fsync fails as on Linux: the error is reported once, and the unwritten pages stay readable
//!   until a power cut. New blocks can also stay unwritten, as on ext4. The voter must stop.
//! - Opening a file fails for lack of a descriptor. The voter must keep running.
//! - Clocks jump by up to two days, and operators add, remove and replace voters.
//! - Round trips and fsyncs take up to 400 ms, and the cluster must make progress with its default
//!   settings.
//!
//! Finally, every node must be serving, and must learn every decision and write. The test also
//! fails if too few faults were injected.
//!
//! # What is not simulated
//!
//! - QUIC and threads. A slow link is simply kept full, without congestion control, and background
//!   work runs inline.
//! - A disk swap or a membership change before bootstrap, and the loss of all disks if every
//!   voter has `bootstrap`. During membership changes, a disk is emptied only while all voters are
//!   up.
//! - Snapshot transfers, because the runs are too short for them. They have scripted tests.
//! - A process that really stops: a paused one keeps running without its network and disk.
//! - Clocks that run behind, except in runs with an expiring map.
//! - In the liveness mode, a membership change or a blocked identity file. Only the log and the
//!   state are blocked.
//!
//! `rollbacks` and `mixed` state their own limits. openraft's debug assertions are slow, so they
//! are on only in the stage `seeds`.

mod burst;
mod client;
mod clocks;
mod copies;
mod disks;
mod expiring;
mod expiring_check;
mod faults;
mod first_start;
mod full_disks;
mod handle;
#[cfg(feature = "jobs")]
mod jobs;
mod lease_check;
mod leases;
mod liveness;
mod lost_disks;
mod members;
mod mixed;
mod mixed_run;
mod overload;
mod plan;
mod polls;
mod records;
mod reservations;
mod rollbacks;
mod run;
mod slow;
mod starvation;
mod states;
mod subscriber;
mod tasks;
mod tests;
mod twins;
mod world;
