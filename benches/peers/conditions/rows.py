"""The conditions, and what is measured under each. `measure` returns the metrics as text, by name."""

import math
import os
import shutil
import signal
import statistics
import threading
import time
from dataclasses import dataclass

from burst_rows import SlowLinkBurst
from clusters import OUTAGE_S, Etcd, Once, new_key, poll
from lab import CLIENT, FIVE_VOTERS, VOTERS, background

LAN_MS = 2
BUSY_S = 0.2
QUIET_S = 2


def seconds(value):
    return "none" if value in (None, math.inf) else f"{value:.2f}"


def start_healthy(cluster):
    cluster.start()
    if not cluster.wait_until_writable():
        raise RuntimeError("the cluster did not bootstrap on fast links and disks")


class Writers:
    """Within a `with` block, writes a new key through each of the voters every `interval` seconds."""

    def __init__(self, cluster, interval, voters=VOTERS):
        self.cluster = cluster
        self.interval = interval
        self.voters = voters
        self.latencies = {}
        self.failed = []
        self.elections = 0

    def __enter__(self):
        self.changes_before = self.cluster.leader_changes()
        self.stop = threading.Event()
        self.threads = [background(self.write, voter) for voter in self.voters]
        return self

    def __exit__(self, *_):
        self.stop.set()
        for thread in self.threads:
            thread.join()
        changes = zip(self.changes_before, self.cluster.leader_changes())
        # The median, because a restarted voter counts its first leader late.
        self.elections += statistics.median_low(after - before for before, after in changes)

    def write(self, voter):
        delay = self.interval
        while not self.stop.wait(delay):
            key, start = new_key(), time.monotonic()
            if self.cluster.put(voter, key, "1"):
                self.latencies[key] = time.monotonic() - start
            else:
                self.failed.append(key)
            delay = max(0, start + self.interval - time.monotonic())

    def failures(self):
        return f"{len(self.failed)} of {len(self.failed) + len(self.latencies)}"

    def median_ms(self):
        return f"{1000 * statistics.median(self.latencies.values()):.0f}" if self.latencies else "none"

    def check_durability(self):
        for key in self.latencies:
            if not poll(lambda: self.cluster.has(self.voters[0], key), OUTAGE_S):
                raise RuntimeError(f"the acknowledged write {key} is missing")


@dataclass
class Availability:
    """Bootstrap, then rounds of writes that each end with the leader's death and restart."""

    round_trip_ms: int = LAN_MS
    jitter_ms: int = 0
    fsync_ms: int = 0
    # "leader" or "follower": only this voter has slow links.
    distant: str = ""
    quiet: bool = False
    # The cluster bootstraps on fast links and disks, and the delays begin afterward.
    sudden: bool = False

    WRITE_S = 12
    is_cpu_bound = False

    def __str__(self):
        parts = [
            f"{self.distant} at {self.round_trip_ms} ms" if self.distant else f"{self.round_trip_ms} ms",
            self.jitter_ms and f"jitter {self.jitter_ms} ms",
            self.fsync_ms and f"fsync {self.fsync_ms} ms",
            self.sudden and "sudden",
            "quiet" if self.quiet else "busy",
        ]
        return ", ".join(filter(None, parts))

    def apply(self, cluster):
        only = None
        if self.distant:
            leader = cluster.leader() or VOTERS[0]
            only = leader if self.distant == "leader" else VOTERS.replace(leader, "")[0]
        cluster.lab.set_links(self.round_trip_ms, self.jitter_ms, only)
        cluster.lab.set_fsync(self.fsync_ms)

    def measure(self, cluster, rounds):
        metrics = {"Bootstrap (s)": "-"}
        if self.sudden or self.distant:
            start_healthy(cluster)
        else:
            self.apply(cluster)
            cluster.start()
            bootstrap = cluster.seconds_until_write(VOTERS[0])
            metrics["Bootstrap (s)"] = seconds(bootstrap)
            if bootstrap is None or not cluster.wait_until_writable():
                return metrics
        writers = Writers(cluster, QUIET_S if self.quiet else BUSY_S)
        failovers = []
        while len(failovers) < rounds and math.inf not in failovers:
            with writers:
                self.apply(cluster)
                time.sleep(self.WRITE_S)
            failovers.append(self.fail_over(cluster))
        cluster.lab.set_links(0)
        cluster.lab.set_fsync(0)
        writers.check_durability()
        return metrics | {
            "Failed writes": writers.failures(),
            "Median write (ms)": writers.median_ms(),
            "Elections": str(writers.elections),
            "Failover (s)": seconds(math.inf if math.inf in failovers else statistics.median(failovers)),
        }

    @staticmethod
    def fail_over(cluster):
        """Returns the time from the leader's death to a write; infinite if an outage follows."""
        leader = cluster.leader()
        if not leader:
            return math.inf
        cluster.kill(leader)
        failover = cluster.seconds_until_write(VOTERS.replace(leader, "")[0])
        cluster.start(leader)
        return failover if failover and cluster.wait_until_writable() else math.inf


class Pauses:
    PAUSES = 10
    PAUSE_MS = 800
    INTERVAL_S = 3
    is_cpu_bound = False

    def __str__(self):
        return f"the leader pauses {self.PAUSES} times for {self.PAUSE_MS} ms"

    def measure(self, cluster, _rounds):
        cluster.lab.set_links(LAN_MS)
        start_healthy(cluster)
        with Writers(cluster, BUSY_S) as writers:
            for _ in range(self.PAUSES):
                time.sleep(self.INTERVAL_S)
                leader = cluster.processes[cluster.leader()]
                leader.send_signal(signal.SIGSTOP)
                time.sleep(self.PAUSE_MS / 1000)
                leader.send_signal(signal.SIGCONT)
            time.sleep(self.INTERVAL_S)
        writers.check_durability()
        return {"Elections": str(writers.elections), "Failed writes": writers.failures()}


class LockContention:
    PROCESSES = 180
    is_cpu_bound = True

    def __str__(self):
        return f"{self.PROCESSES} processes take one lock"

    def measure(self, cluster, rounds):
        start_healthy(cluster)
        command = [*cluster.lock_command("k"), "true"]
        durations, cpu_times, failed = [], [], 0
        for _ in range(rounds):
            start, cpu_before = time.monotonic(), cluster.cpu_seconds()
            processes = [cluster.lab.spawn(CLIENT, "lock", *command) for _ in range(self.PROCESSES)]
            failed += sum(process.wait() != 0 for process in processes)
            durations.append(time.monotonic() - start)
            cpu_times.append(cluster.cpu_seconds() - cpu_before)
        return {
            "Time (s)": seconds(statistics.median(durations)),
            "CPU time (s)": seconds(statistics.median(cpu_times)),
            "Failed commands": f"{failed} of {rounds * self.PROCESSES}",
        }


class CatchUp:
    VALUES = 1000
    VALUE_BYTES = 100_000
    ROUND_TRIP_MS = 80
    TIMEOUT_S = 120
    is_cpu_bound = True

    def __str__(self):
        megabytes = self.VALUES * self.VALUE_BYTES // 10**6
        return f"an empty voter catches up with {megabytes} MB over {self.ROUND_TRIP_MS} ms"

    def measure(self, cluster, _rounds):
        others, replaced = VOTERS[:-1], VOTERS[-1]
        start_healthy(cluster)
        cluster.kill(replaced)
        cluster.wait_until_writable(others)
        for _ in range(self.VALUES):
            key, value = new_key(), os.urandom(self.VALUE_BYTES // 2).hex()
            if not poll(lambda: cluster.put(others[0], key, value), OUTAGE_S):
                raise RuntimeError("the cluster did not accept the data")
        cluster.prepare_replacement(replaced)
        cluster.lab.set_links(self.ROUND_TRIP_MS, only=replaced)
        with Writers(cluster, BUSY_S, others) as writers:
            start = time.monotonic()
            has_caught_up = poll(cluster.replace(replaced, key), self.TIMEOUT_S)
            duration = time.monotonic() - start if has_caught_up else None
        return {"Time (s)": seconds(duration), "Failed writes": writers.failures()}


class EmptiedDisk:
    # etcd refuses membership changes until its members have been connected for 5 s.
    SETTLE_S = 6
    is_cpu_bound = False

    def __str__(self) -> str:
        return "from an emptied disk to three voters"

    def empty_a_disk(self, cluster: Once | Etcd) -> str:
        """Kills a follower, deletes its data, and returns its name."""
        time.sleep(self.SETTLE_S)
        voter = VOTERS.replace(cluster.leader(), "")[0]
        cluster.kill(voter)
        shutil.rmtree(cluster.data_dir(voter))
        return voter

    def measure(self, cluster: Once | Etcd, _rounds: int) -> dict[str, str]:
        cluster.lab.set_links(LAN_MS)
        start_healthy(cluster)

        voter, start = self.empty_a_disk(cluster), time.monotonic()
        commands = cluster.replace_by_hand(voter)
        metrics = {"Commands": str(commands), "Time with them (s)": seconds(time.monotonic() - start)}

        # etcd has no automatic replacement.
        if isinstance(cluster, Once):
            voter, start = self.empty_a_disk(cluster), time.monotonic()
            duration = time.monotonic() - start if cluster.rejoin(voter) else None
            metrics["Time without a command (s)"] = seconds(duration)

        return metrics


ROWS = {
    "lan": Availability(),
    "jitter": Availability(80, jitter_ms=30, sudden=True, quiet=True),
    "rtt80-fsync50": Availability(80, fsync_ms=50, sudden=True),
    "rtt150": Availability(150, sudden=True),
    "rtt300": Availability(300),
    "rtt300-quiet": Availability(300, sudden=True, quiet=True),
    "leader120": Availability(120, distant="leader", quiet=True),
    "leader300": Availability(300, distant="leader"),
    "follower150": Availability(150, distant="follower"),
    "follower300": Availability(300, distant="follower", quiet=True),
    "fsync130": Availability(fsync_ms=130, sudden=True),
    "fsync200": Availability(fsync_ms=200),
    "fsync300-quiet": Availability(fsync_ms=300, sudden=True, quiet=True),
    "rtt300-fsync300": Availability(300, fsync_ms=300),
    "rtt300-fsync300-quiet": Availability(300, fsync_ms=300, sudden=True, quiet=True),
    "burst3-300k": SlowLinkBurst(VOTERS, 300, values=24),
    "burst3-300k-sudden": SlowLinkBurst(VOTERS, 300, values=100, sudden=True),
    "burst3-1m": SlowLinkBurst(VOTERS, 1_000, values=80),
    "burst3-2m": SlowLinkBurst(VOTERS, 2_000, values=160),
    "burst3-2m-sudden": SlowLinkBurst(VOTERS, 2_000, values=160, sudden=True),
    "burst3-10m-large": SlowLinkBurst(VOTERS, 10_000, values=8, value_bytes=1_000_000),
    "burst5-300k": SlowLinkBurst(FIVE_VOTERS, 300, values=24),
    "burst5-500k": SlowLinkBurst(FIVE_VOTERS, 500, values=40),
    "burst5-1m": SlowLinkBurst(FIVE_VOTERS, 1_000, values=80),
    "burst5-2m": SlowLinkBurst(FIVE_VOTERS, 2_000, values=160),
    "burst5-2m-short-queue": SlowLinkBurst(FIVE_VOTERS, 2_000, values=160, queue_packets=100),
    "pauses": Pauses(),
    "lock-contention": LockContention(),
    "catch-up": CatchUp(),
    "emptied-disk": EmptiedDisk(),
}
