//! What goes wrong, and when. Faults come from the network and the disks alone.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;

use super::client::on;
use super::world::{Instead, World, addr};

/// What a run may do to its nodes. The weights make most of a run one in which something can be
/// decided.
const FAULTS: [(&str, u32); 32] = [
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
    ("power fails at a change", 6),
    ("clock jump", 4),
    ("backup", 6),
    ("disk away", 5),
    ("old disk", 18),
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
        let all: u32 = FAULTS.iter().map(|(_, weight)| weight).sum();
        let mut at = self.chance.random_range(0..all);
        for (fault, weight) in FAULTS {
            if at < weight {
                return fault;
            }
            at -= weight;
        }
        unreachable!("the weights were summed up");
    }

    /// Lets one thing happen. Counted only if it did.
    #[expect(clippy::too_many_lines, reason = "one case after the other")]
    pub(super) async fn fault(&mut self) -> Result<(), String> {
        let fault = self.pick_fault();
        let n = self.chance.random_range(0..self.voters.len());
        let is_up = self.voters[n].life.is_some();
        let happened = match fault {
            "kill" | "power cut" if is_up => {
                self.crash(n, fault == "power cut");
                true
            }
            "doom" if is_up => {
                self.doom(n);
                true
            }
            "power up" => self.power_up_some().await?,
            "orderly restart" if is_up => self.restart(n).await?,
            "pause" | "held disk" if is_up => {
                self.voters[n].disk.hold_syncs();
                // Others see no more of a paused process: what it gets and sends comes late. Its
                // own programs go on here, so what they rely on is watched also during the pause.
                if fault == "pause" {
                    self.net.isolate(addr(n));
                }
                true
            }
            "isolate" | "cut" | "cut one way" | "lost replies" => {
                let other = (n + 1 + self.chance.random_range(0..4)) % self.voters.len();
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
                let per_mille = [0, 0, 10, 50, 200][self.chance.random_range(0..5)];
                self.net.set_loss(per_mille);
                per_mille > 0
            }
            "duplicates" => {
                let per_mille = [0, 20, 100, 300][self.chance.random_range(0..4)];
                self.net.set_duplication(per_mille);
                per_mille > 0
            }
            "delay" => {
                let least = [0, 0, 1, 20][self.chance.random_range(0..4)];
                let most = least + [0, 5, 60, 400][self.chance.random_range(0..4)];
                let (least, most) = (Duration::from_millis(least), Duration::from_millis(most));
                self.net.set_delay(least, most);
                !most.is_zero()
            }
            "slow disk" => {
                let most = [0, 3, 30, 300][self.chance.random_range(0..4)];
                self.voters[n].disk.set_sync_ms(most / 3, most);
                most > 0
            }
            "failing disk" if is_up => {
                let syncs = self.chance.random_range(0..20);
                self.voters[n].disk.fail_after_syncs(syncs);
                true
            }
            "full disk" if is_up => {
                let bytes = self.chance.random_range(0..10_000);
                self.voters[n].disk.run_out_of_space(bytes, 4);
                true
            }
            "power fails at a change" if is_up => {
                let changes = self.chance.random_range(0..400);
                self.voters[n].disk.fail_after_changes(changes);
                true
            }
            "clock jump" => {
                self.set_clock(n);
                is_up
            }
            "backup" => self.back_up(n),
            "disk away" => self.take_disk(n, Instead::Empty).await?,
            "old disk" => self.take_disk(n, Instead::Copy).await?,
            "disk returned" => self.return_disks().await?,
            "voters set" => self.change_voters(),
            "voter replaced" => self.replace_disk(),
            "observer joins" if self.observers.len() < self.plan.observers => {
                self.join().await?;
                true
            }
            "observer leaves" | "observer doomed" | "observer cut off"
                if !self.observers.is_empty() =>
            {
                let at = self.chance.random_range(0..self.observers.len());
                match fault {
                    "observer leaves" => self.leave(at),
                    "observer doomed" => self.doom_observer(at),
                    _ => self.net.isolate(self.observers[at].network.local_addr()),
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

    async fn power_up_some(&mut self) -> Result<bool, String> {
        let down = |n: &usize| self.voters[*n].life.is_none();
        let down: Vec<usize> = (0..self.voters.len()).filter(down).collect();
        for n in &down {
            if self.chance.random_bool(0.7) {
                self.power_up(*n).await?;
            }
        }
        Ok(!down.is_empty())
    }

    /// Stops in order and starts again, while others go on.
    async fn restart(&mut self, n: usize) -> Result<bool, String> {
        let Some(life) = &self.voters[n].life else {
            return Ok(false);
        };
        // A shutdown frees all leases at once.
        on(&self.board).held.forget(life.number);
        // A held or failing disk may keep it from ending: then it is killed.
        let stopped = tokio::time::timeout(Duration::from_secs(10), life.network.shutdown()).await;
        self.crash(n, false);
        self.power_up(n).await?;
        Ok(stopped.is_ok())
    }

    /// Voters on two sides that do not see each other.
    fn split(&mut self) -> bool {
        let mut order: Vec<usize> = (0..self.voters.len()).collect();
        order.shuffle(&mut self.chance);
        let (here, there) = order.split_at(self.chance.random_range(0..order.len()));
        for (a, b) in here.iter().flat_map(|a| there.iter().map(move |b| (a, b))) {
            self.net.cut(addr(*a), addr(*b));
        }
        !here.is_empty()
    }

    /// Cuts the nodes off one after another, and reconnects them in another order.
    async fn swizzle(&mut self) -> bool {
        let mut order: Vec<usize> = (0..self.voters.len()).collect();
        for cut in [true, false] {
            order.shuffle(&mut self.chance);
            for n in &order {
                if cut {
                    self.net.isolate(addr(*n));
                } else {
                    self.net.rejoin(addr(*n));
                }
                self.pass(150).await;
            }
        }
        self.voters.len() > 1
    }

    pub(super) fn heal_links(&mut self) {
        self.net.heal_all();
        self.net.set_loss(0);
        self.net.set_duplication(0);
        self.voters
            .iter()
            .for_each(|voter| voter.disk.release_syncs());
    }

    /// Some time passes, up to `ms_max`.
    pub(super) async fn pass(&mut self, ms_max: u64) {
        let us = self.chance.random_range(0..=ms_max * 1_000);
        tokio::time::sleep(Duration::from_micros(us)).await;
    }

    /// Ends all that is wrong.
    pub(super) async fn heal(&mut self) -> Result<(), String> {
        self.heal_links();
        self.bury_dead();
        self.spare();
        self.return_disks().await?;
        for n in 0..self.voters.len() {
            // Only a new process goes on with a disk that has failed or is about to.
            if self.voters[n].disk.is_to_fail() {
                let power = self.voters[n].disk.is_off();
                self.crash(n, power);
            }
        }
        self.end_failed();
        self.reset_speeds();
        for n in 0..self.voters.len() {
            if self.voters[n].life.is_none() {
                self.power_up(n).await?;
            }
        }
        Ok(())
    }

    /// A voter whose disk has failed has stopped by itself; its process ends.
    pub(super) fn end_failed(&mut self) {
        self.bury_dead();
        for n in 0..self.voters.len() {
            let life = self.voters[n].life.as_ref();
            let status = life.map(|life| life.network.status());
            let Some((failure, is_removed)) =
                status.and_then(|status| Some((status.failure?, status.removed)))
            else {
                continue;
            };
            tracing::info!(target: "simulation", n, failure);
            if is_removed {
                self.crash(n, false);
                self.empty_disk(n);
                continue;
            }
            let power = self.voters[n].disk.is_off();
            self.count(if power {
                "power failed at a change"
            } else {
                "stopped by its disk"
            });
            if !self.voters[n].disk.is_to_fail() {
                self.wrong
                    .push(format!("voter {n} stopped with a sound disk: {failure}"));
            }
            self.crash(n, power);
        }
    }

    /// More cells come into use.
    pub(super) fn grow(&mut self) {
        let cells = self.plan.cells;
        let mut shared = on(&self.board);
        shared.cells = (shared.cells + 1).min(cells);
    }
}
