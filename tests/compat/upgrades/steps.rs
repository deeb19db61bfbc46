//! What an operator does to the voters during an upgrade.

use std::fs;

use serde_json::Value;

use crate::support::once::{Build, Cluster, NAMES};
use crate::support::wait::until;

impl Cluster {
    /// Starts voters of these builds, and waits until all are up.
    pub(super) fn of(builds: [Build; 3]) -> Self {
        let mut cluster = Self::prepare("--allow-commands");
        cluster.builds = builds;
        (0..3).for_each(|at| cluster.serve(at));
        cluster.all_up();
        cluster
    }

    /// Shuts a voter down gracefully.
    pub(super) fn stop(&mut self, at: usize) {
        self.terminate(at);
        assert_eq!(self.wait_for_exit(at, false), Some(0));
    }

    pub(super) fn serve_build(&mut self, at: usize, build: Build) {
        self.builds[at] = build;
        self.serve(at);
    }

    /// Stops a voter gracefully, and restarts it with `build`.
    pub(super) fn change(&mut self, at: usize, build: Build) {
        self.stop(at);
        self.serve_build(at, build);
        self.all_up();
    }

    /// Kills a voter, and restarts it with `build`.
    pub(super) fn kill_and_change(&mut self, at: usize, build: Build) {
        self.kill(at);
        self.serve_build(at, build);
        self.all_up();
    }

    /// Restarts a voter until it is not the leader, which on a busy machine any voter can become.
    pub(super) fn make_follower(&mut self, at: usize) {
        while self.leader() == at {
            self.change(at, self.builds[at]);
        }
    }

    /// Deletes a voter's data, and replaces it with an empty voter of the same build.
    pub(super) fn replace_disk(&mut self, at: usize) {
        self.kill(at);
        let data = self.lab.path(&format!("data-{}", NAMES[at]));
        fs::remove_dir_all(data).expect("our directory");
        self.serve(at);
        let lab = self.lab.using(self.builds[at]);
        let line = format!("members replace {}", NAMES[at]);
        until("the disk is replaced", || lab.once(&line).code == Some(0));
        self.all_up();
    }

    /// Returns the output of `once status` as soon as all voters are up.
    pub(super) fn all_up(&self) -> Value {
        until("all voters are up", || {
            let status = self.lab.once("status --json");
            let status: Value = serde_json::from_str(&status.out).ok()?;
            let members = status["members"].as_array()?;
            let are_up = members.len() == 3 && members.iter().all(|member| member["up"] == true);
            (are_up && !status["leader"].is_null()).then_some(status)
        })
    }

    pub(super) fn leader(&self) -> usize {
        Self::at(self.all_up()["leader"].as_str().expect("a name"))
    }

    pub(super) fn follower(&self) -> usize {
        (self.leader() + 1) % 3
    }
}
