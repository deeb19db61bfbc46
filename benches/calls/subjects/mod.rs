//! The subjects, each with the size that its calls could wrongly depend on.
//!
//! A row that adds a task, a lease or a job also removes it, so that the size stays as it is.

use anyhow::Result;
use futures::future::LocalBoxFuture;

use crate::bench::Bench;

mod backup;
mod cells;
mod feeds;
mod fifo;
mod handles;
mod jobs;
mod last_voter;
mod leases;
mod maps;
mod new_maps;
mod reservations;
mod shares;
mod slots;
mod tasks;
mod values;

pub struct Subject {
    pub name: &'static str,
    /// The usual size and the large one.
    pub sizes: [usize; 2],
    pub unit: &'static str,
    pub run: fn(&Bench) -> LocalBoxFuture<'_, Result<()>>,
}

macro_rules! subjects {
    ($($name:literal: $sizes:expr, $unit:literal, $run:path;)*) => {
        &[$(Subject {
            name: $name,
            sizes: $sizes,
            unit: $unit,
            run: |bench| Box::pin($run(bench)),
        }),*]
    };
}

pub const SUBJECTS: &[Subject] = subjects! {
    "cells": [2_000, 20_000], "cells", cells::run;
    "cell-list": [13_000, 130_000], "cells", cells::many;
    "last-voter": [200, 2_000], "cells", last_voter::run;
    "handles": [500, 5_000], "open cells", handles::run;
    "values": [100_000, 1_000_000], "bytes", values::run;
    "maps": [3_000, 30_000], "entries", maps::permanent;
    "expiring": [3_000, 30_000], "entries", maps::expiring;
    "new-maps": [1_000, 10_000], "maps", new_maps::run;
    "feeds": [100, 1_000], "idle feeds", feeds::run;
    "reservations": [1_000, 10_000], "held keys", reservations::held;
    "initializers": [20, 200], "callers", reservations::contended;
    "leases": [1_000, 10_000], "held leases", leases::held;
    "locks": [20, 200], "waiters", leases::contended;
    "fifo-order": [20, 200], "waiters", fifo::order;
    "fifo-voter": [20, 2_000], "waiters", fifo::on_voter;
    "fifo-observer": [20, 2_000], "waiters", fifo::on_observer;
    "released": [3_000, 30_000], "released names", shares::released;
    "shares": [100, 4_000], "shards", shares::shards;
    "tasks": [600, 6_000], "tasks", tasks::run;
    "task-watch": [20, 6_000], "tasks", tasks::watch;
    "jobs": [500, 5_000], "jobs", jobs::run;
    "backup": [2_000, 20_000], "entries", backup::run;
};
