//! An operator who does not know what has happened, and does only what `once status` says.

use std::collections::BTreeSet;
use std::fs;

use super::hosts::{ALL, DATA_DIR, Hosts};
use super::script;
use crate::support::once::Cluster;
use crate::support::wait::until;

const RECOVERY: &str = "keep every data directory, and follow docs/recovery.md#disaster-recovery";

/// Advice that would destroy data.
const FORBIDDEN: [&str; 4] = ["empty it", "empty the", "empty this", "delete"];

pub struct Operator<'a> {
    hosts: &'a mut Hosts,
    /// The voters that this operator has tried to start with their data.
    started: BTreeSet<usize>,
    moved_count: usize,
}

impl<'a> Operator<'a> {
    pub fn new(hosts: &'a mut Hosts) -> Self {
        Self {
            hosts,
            started: BTreeSet::new(),
            moved_count: 0,
        }
    }

    /// Follows the advice until three voters are up, also after a write.
    pub fn repair(mut self) {
        until("the cluster is repaired", || {
            // Only a write shows whether a voter that has just returned shares the leader's history.
            self.check_and_act() && {
                self.hosts.write(1);
                self.check_and_act()
            }
        });

        for at in ALL {
            assert_harmless(&self.hosts.log(at));
        }
    }

    /// Runs `once status`. Returns `true` if it shows a full cluster, and otherwise follows it.
    fn check_and_act(&mut self) -> bool {
        let status = self.hosts.lab.once("status");
        let text = status.out + &status.err;
        self.hosts.transcript.push(format!("$ once status\n{text}"));
        assert_harmless(&text);

        let last_line = text.lines().last().unwrap_or_default();
        if last_line == "all voters are up" {
            return true;
        }

        match last_line.strip_prefix("next: ") {
            Some(step) => self.follow(step),
            None if last_line.ends_with(RECOVERY) => self.follow(RECOVERY),
            // An election or a catch-up is under way.
            None => {}
        }
        false
    }

    fn follow(&mut self, step: &str) {
        let (first_clause, _) = step.split_once(", ").unwrap();
        let (verb, object) = first_clause.split_once(' ').unwrap();

        match verb {
            "keep" => script::recover(self.hosts),
            // These disks are really lost, so their logs name nothing to repair.
            "read" | "run" => self.run_quoted_command(step),
            // An election is under way.
            "wait" => {}
            "stop" => self.replace(Cluster::at(object), step),
            "start" => self.start(object.split(" and ").map(Cluster::at), step),
            _ => panic!("the operator does not understand: {step}"),
        }
    }

    /// Starts the voters. If one has exited again, follows the rest of the step instead.
    fn start(&mut self, voters: impl Iterator<Item = usize>, step: &str) {
        let down: Vec<usize> = voters.filter(|at| !self.hosts.is_running(*at)).collect();
        let untried: Vec<usize> = down
            .iter()
            .copied()
            .filter(|at| self.started.insert(*at))
            .collect();

        if !untried.is_empty() {
            untried.into_iter().for_each(|at| self.hosts.start(at));
        } else if let Some(&at) = down.first() {
            if step.ends_with(RECOVERY) {
                script::recover(self.hosts);
            } else {
                self.replace(at, step);
            }
        }
    }

    fn replace(&mut self, at: usize, step: &str) {
        assert!(step.contains("move its data directory aside, start it again"));
        self.hosts.stop(at);

        self.moved_count += 1;
        let aside = format!("{DATA_DIR}.old-{}", self.moved_count);
        fs::rename(self.hosts.path(at, DATA_DIR), self.hosts.path(at, &aside)).unwrap();

        self.hosts.start(at);
        self.run_quoted_command(step);
    }

    /// Runs the command that the step names. If it fails, the next status says what to do.
    fn run_quoted_command(&mut self, step: &str) {
        let (_, quoted) = step.split_once("run `").unwrap();
        let (command, _) = quoted.split_once('`').unwrap();
        let result = self.hosts.lab.script(command);

        let text = result.out + &result.err;
        self.hosts.transcript.push(format!("$ {command}\n{text}"));
        assert_harmless(&text);
    }
}

fn assert_harmless(text: &str) {
    for advice in FORBIDDEN {
        assert!(!text.contains(advice), "{advice:?} is advised: {text}");
    }
}
