//! Fault injection. Faults are applied from outside the nodes: to the network, disks, clocks and
//! processes.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;

use super::client::lock_state;
use super::world::{RECOVERY_TIMEOUT, World, addr, wait_until};
use crate::Network;

/// The faults and their weights. Recovery is weighted heavily, so that the cluster can make
/// progress for most of a run.
///
/// The labels are also the keys of the event counts. "doom" schedules a crash between two task
/// polls, "held disk" stalls fsyncs, "disk away" and "old disk" substitute an empty or a
/// rolled-back disk, and "power fails at a change" cuts the power during a disk operation.
const FAULTS: [(&str, u32); 33] = [
    ("kill", 5),
    ("power cut", 5),
    ("doom", 6),
    ("power up", 40),
    ("orderly restart", 2),
    ("pause", 4),
    ("isolate", 4),
    ("cut", 3),
    ("cut one way", 3),
    ("split", 3),
    ("swizzle", 2),
    ("lost replies", 2),
    ("heal", 36),
    ("loss", 4),
    ("duplicates", 4),
    ("delay", 4),
    ("slow disk", 4),
    ("held disk", 3),
    ("failing disk", 2),
    ("full disk", 2),
    ("no descriptors", 6),
    ("power fails at a change", 6),
    ("clock jump", 4),
    ("backup", 6),
    ("disk away", 5),
    ("old disk", 8),
    ("disk returned", 6),
    ("voters set", 8),
    ("voter replaced", 8),
    ("observer joins", 4),
    ("observer doomed", 2),
    ("observer leaves", 3),
    ("observer cut off", 2),
];

impl World {
    fn pick_fault(&mut self) -> &'static str {
        let total_weight: u32 = FAULTS.iter().map(|(_, weight)| weight).sum();
        let mut roll = self.rng.random_range(0..total_weight);
        for (fault, weight) in FAULTS {
            if roll < weight {
                return fault;
            }
            roll -= weight;
        }
        unreachable!("the weights were summed up");
    }

    /// Injects one random fault, and counts it if it was applicable.
    #[expect(clippy::too_many_lines, reason = "one arm per fault")]
    pub(super) async fn inject_fault(&mut self) -> Result<(), String> {
        self.check_failed_fsyncs();
        let fault = self.pick_fault();
        let n = self.rng.random_range(0..self.voters.len());
        let is_up = self.voters[n].incarnation.is_some();
        let happened = match fault {
            "kill" | "power cut" if is_up => {
                self.crash(n, fault == "power cut");
                true
            }
            "doom" if is_up => {
                self.schedule_crash(n);
                true
            }
            "power up" => self.power_up_some().await?,
            "orderly restart" if is_up => self.restart(n).await?,
            "pause" | "held disk" if is_up => {
                self.voters[n].disk.hold_syncs();
                // To its peers, a paused process is one whose messages are delayed. Its workloads
                // keep running here, so their invariants are also checked during the pause.
                if fault == "pause" {
                    self.net.isolate(addr(n));
                }
                true
            }
            "isolate" | "cut" | "cut one way" | "lost replies" => {
                let other = (n + 1 + self.rng.random_range(0..4)) % self.voters.len();
                match fault {
                    "isolate" => self.net.isolate(addr(n)),
                    "cut" => self.net.cut(addr(n), addr(other)),
                    "cut one way" => self.net.cut_one_way(addr(n), addr(other)),
                    _ => self.net.drop_replies(addr(n), addr(other)),
                }
                n != other
            }
            "split" => self.split(),
            "swizzle" => self.swizzle().await,
            "heal" => {
                self.heal_links();
                true
            }
            "loss" => {
                let per_mille = [0, 0, 10, 50, 200][self.rng.random_range(0..5)];
                self.net.set_loss(per_mille);
                per_mille > 0
            }
            "duplicates" => {
                let per_mille = [0, 20, 100, 300][self.rng.random_range(0..4)];
                self.net.set_duplication(per_mille);
                per_mille > 0
            }
            "delay" => {
                let min = [0, 0, 1, 20][self.rng.random_range(0..4)];
                let max = min + [0, 5, 60, 400][self.rng.random_range(0..4)];
                let min = Duration::from_millis(min);
                let max = Duration::from_millis(max);
                self.net.set_delay(min, max);
                !max.is_zero()
            }
            "slow disk" => {
                let max = [0, 3, 30, 300][self.rng.random_range(0..4)];
                self.voters[n].disk.set_sync_ms(max / 3, max);
                max > 0
            }
            "failing disk" if is_up => {
                let syncs = self.rng.random_range(0..20);
                self.voters[n].disk.fail_after_syncs(syncs);
                true
            }
            "full disk" if is_up => {
                let bytes = self.rng.random_range(0..10_000);
                self.voters[n].disk.run_out_of_space(bytes, 4);
                true
            }
            "no descriptors" if is_up => {
                let opens = self.rng.random_range(0..3);
                self.voters[n].disk.fail_opens(opens, 3);
                true
            }
            "power fails at a change" if is_up => {
                // Soon, or another fault ends the process first.
                let changes = self.rng.random_range(0..60);
                self.voters[n].disk.fail_after_changes(changes);
                true
            }
            "clock jump" if self.plan.expiry.is_none() => {
                self.jump_clock(n);
                is_up
            }
            "backup" if self.plan.has_rollbacks => self.back_up(n),
            "disk away" if !self.plan.loses_disks => self.unmount(n).await?,
            "old disk" => self.roll_back(n).await?,
            "disk returned" => self.restore_disks().await?,
            "voters set" => self.change_voters(),
            "voter replaced" => self.replace_voter(),
            "observer joins" if self.observers.len() < self.plan.observers => {
                self.start_observer().await?;
                true
            }
            "observer leaves" | "observer doomed" | "observer cut off"
                if !self.observers.is_empty() =>
            {
                let index = self.rng.random_range(0..self.observers.len());
                match fault {
                    "observer leaves" => self.crash_observer(index),
                    "observer doomed" => self.schedule_observer_crash(index),
                    _ => self.net.isolate(self.observers[index].network.local_addr()),
                }
                true
            }
            _ => false,
        };
        if happened {
            tracing::info!(target: "simulation", n, fault);
            self.count(fault);
        }
        Ok(())
    }

    /// Reports voters that keep running after a failed fsync. Stopping takes no simulated time.
    fn check_failed_fsyncs(&mut self) {
        for (n, voter) in self.voters.iter().enumerate() {
            let failed_at = voter.disk.sync_failed_at();
            if failed_at.is_some_and(|at| !at.elapsed().is_zero())
                && let Some(incarnation) = &voter.incarnation
                && incarnation.network.status().failure.is_none()
            {
                self.violations
                    .push(format!("voter {n} keeps running after a failed fsync"));
            }
        }
    }

    /// Isolates a node that holds a reservation until that has expired. The other faults are too
    /// short for this, and find a holder only by chance.
    pub(super) async fn cut_off_holder(&mut self) {
        let is_holder = |number| lock_state(&self.state).reservations.is_holder(number);
        let holder = self.incarnations().find(|it| is_holder(it.number));
        let Some(holder_addr) = holder.map(|it| it.network.local_addr()) else {
            return;
        };
        tracing::info!(target: "simulation", %holder_addr, "holder cut off");
        self.count("holder cut off");
        self.net.isolate(holder_addr);
        self.sleep(Duration::from_secs(20)).await;
        self.heal_links();

        // An observer that has crashed meanwhile has freed its port. If the next fault started a
        // new one there, the cleanup of the old process would cut it off for good.
        self.reap_crashed();
    }

    /// Starts a random subset of the voters that are down. Returns whether any were down.
    async fn power_up_some(&mut self) -> Result<bool, String> {
        let down = |n: &usize| self.voters[*n].incarnation.is_none();
        let down: Vec<usize> = (0..self.voters.len()).filter(down).collect();
        for n in &down {
            if self.rng.random_bool(0.7) {
                self.power_up(*n).await?;
            }
        }
        Ok(!down.is_empty())
    }

    /// Shuts a voter down gracefully and restarts it.
    async fn restart(&mut self, n: usize) -> Result<bool, String> {
        let Some(incarnation) = &self.voters[n].incarnation else {
            return Ok(false);
        };
        // A shutdown releases all leases immediately.
        lock_state(&self.state).leases.forget(incarnation.number);
        let network = incarnation.network.clone();
        // It is no witness of rollbacks while it shuts down.
        let incarnation = self.voters[n].incarnation.take();
        self.check_rollbacks();
        self.voters[n].incarnation = incarnation;
        // A stalled or failing disk may block the shutdown, in which case the voter is killed.
        let stopped = tokio::time::timeout(Duration::from_secs(10), network.shutdown()).await;
        self.crash(n, false);
        self.power_up(n).await?;
        Ok(stopped.is_ok())
    }

    /// Partitions the voters into two groups.
    fn split(&mut self) -> bool {
        let mut order: Vec<usize> = (0..self.voters.len()).collect();
        order.shuffle(&mut self.rng);
        let (side_a, side_b) = order.split_at(self.rng.random_range(0..order.len()));
        for (a, b) in side_a
            .iter()
            .flat_map(|a| side_b.iter().map(move |b| (a, b)))
        {
            self.net.cut(addr(*a), addr(*b));
        }
        !side_a.is_empty()
    }

    /// Isolates the voters one by one, then reconnects them in another order.
    async fn swizzle(&mut self) -> bool {
        let mut order: Vec<usize> = (0..self.voters.len()).collect();
        for cut in [true, false] {
            order.shuffle(&mut self.rng);
            for n in &order {
                if cut {
                    self.net.isolate(addr(*n));
                } else {
                    self.net.rejoin(addr(*n));
                }
                self.sleep_random(150).await;
            }
        }
        self.voters.len() > 1
    }

    /// Ends all partitions, message loss and duplication, and releases stalled fsyncs.
    pub(super) fn heal_links(&mut self) {
        self.net.heal_all();
        self.net.set_loss(0);
        self.net.set_duplication(0);
        self.voters
            .iter()
            .for_each(|voter| voter.disk.release_syncs());
    }

    /// Sleeps for a random time of up to `ms_max` milliseconds.
    pub(super) async fn sleep_random(&mut self, ms_max: u64) {
        let us = self.rng.random_range(0..=ms_max * 1_000);
        self.sleep(Duration::from_micros(us)).await;
    }

    async fn sleep(&mut self, duration: Duration) {
        self.check_rollbacks();
        tokio::time::sleep(duration).await;
        self.check_rollbacks();
    }

    /// Ends all faults and starts every voter that is down.
    pub(super) async fn heal(&mut self) -> Result<(), String> {
        self.end_faults();
        self.restore_disks().await?;
        for n in 0..self.voters.len() {
            if self.voters[n].incarnation.is_none() {
                self.power_up(n).await?;
            }
        }
        Ok(())
    }

    /// Heals the cluster, and returns a node that can write.
    pub(super) async fn healthy_node(&mut self) -> Result<Network, String> {
        self.heal().await?;
        let is_healthy = || self.has_converged() && self.networks().iter().all(Network::can_write);
        if !wait_until(6 * RECOVERY_TIMEOUT, is_healthy).await {
            return Err(format!("the cluster did not heal: {}", self.describe()));
        }
        Ok(self.networks().remove(0))
    }

    /// Ends the faults of links, clocks and disks, and the processes that those have broken.
    pub(super) fn end_faults(&mut self) {
        self.heal_links();
        if self.plan.expiry.is_some() {
            self.correct_clocks();
        }
        self.reap_crashed();
        self.cancel_crashes();
        for n in 0..self.voters.len() {
            // A disk that has failed, or is about to, is usable again only after a restart.
            if self.voters[n].disk.has_write_fault() {
                let cuts_power = self.voters[n].disk.is_off();
                self.crash(n, cuts_power);
            }
        }
        self.reap_stopped_voters();
        self.reset_speeds();
    }

    /// Ends the processes of voters that stopped by themselves, and reports those that did so with
    /// a healthy disk.
    pub(super) fn reap_stopped_voters(&mut self) {
        self.reap_crashed();
        for n in 0..self.voters.len() {
            let incarnation = self.voters[n].incarnation.as_ref();
            let status = incarnation.map(|incarnation| incarnation.network.status());
            let Some((failure, is_removed)) =
                status.and_then(|status| Some((status.failure?, status.removed)))
            else {
                continue;
            };
            tracing::info!(target: "simulation", n, failure);
            if is_removed {
                self.crash(n, false);
                self.wipe_disk(n);
                continue;
            }
            let cuts_power = self.voters[n].disk.is_off();
            self.count(match &failure {
                failure if failure.contains("has diverged") => "voter diverged",
                _ if cuts_power => "power failed at a change",
                _ => "stopped by its disk",
            });
            let is_old_copy = self.voters[n].detached.is_some() && failure.contains("rolled back");
            if !self.voters[n].disk.has_write_fault() && !is_old_copy {
                self.violations
                    .push(format!("voter {n} stopped with a healthy disk: {failure}"));
            }
            self.crash(n, cuts_power);
        }
    }

    /// Adds one cell to the workload, up to the plan's limit.
    pub(super) fn add_cell(&mut self) {
        let cells = self.plan.cells;
        let mut shared = lock_state(&self.state);
        shared.cells = (shared.cells + 1).min(cells);
    }
}
