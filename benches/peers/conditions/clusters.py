"""The voters of raft-once or the members of etcd, with default settings, behind one interface."""

import base64
import json
import os
import re
import shutil
import time
import uuid
from pathlib import Path

from lab import CLIENT, address, background

# A cluster that commits no write for this many seconds counts as unavailable.
OUTAGE_S = 30

REJOIN_TIMEOUT_S = 120


def poll(probe, timeout, interval=0.1):
    """Returns the first true result of `probe`, or None after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not (result := probe()):
        if time.monotonic() > deadline:
            return None
        time.sleep(interval)
    return result


def new_key():
    return uuid.uuid4().hex


class Cluster:
    """What both systems share. Clients use HTTP on the voter's own host, with a 5 s timeout."""

    def __init__(self, lab, voters):
        self.lab = lab
        self.voters = voters
        self.processes = {}
        # The words that precede each voter's command.
        self.launcher = []

    def data_dir(self, voter):
        return self.lab.directory / f"data-{voter}"

    def start(self, voters=None, *options):
        for voter in voters or self.voters:
            command = [*self.launcher, *self.lab.slow_disk(), *self.serve_command(voter), *options]
            self.processes[voter] = self.lab.spawn(voter, voter, *command)

    def kill(self, voter):
        self.processes[voter].kill()
        self.processes[voter].wait()

    def metric(self, voter, name):
        _, text = self.lab.http(voter, self.METRICS_PORT, "GET", "/metrics")
        return sum(float(value) for value in re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.M))

    def leader_changes(self):
        return [int(self.metric(voter, self.LEADER_CHANGES)) for voter in self.voters]

    def leader(self):
        """Returns the only voter that considers itself the Raft leader, or None if none emerges."""

        def only_leader():
            leaders = [voter for voter in self.voters if self.is_leader(voter)]
            return leaders[0] if len(leaders) == 1 else None

        return poll(only_leader, OUTAGE_S)

    def cpu_seconds(self):
        """Returns the CPU time of the voters and of all clients that have exited."""
        stats = [Path(f"/proc/{process.pid}/stat").read_text() for process in self.processes.values()]
        ticks = sum(int(field) for stat in stats for field in stat.rsplit(")", 1)[1].split()[11:13])
        times = os.times()
        return ticks / os.sysconf("SC_CLK_TCK") + times.children_user + times.children_system

    def seconds_until_write(self, voter):
        """Returns the time until a write through `voter` is acknowledged, or None in an outage.

        A new write starts every 50 ms, because one that was sent to a dead leader may just time out.
        """
        start = time.monotonic()
        acknowledged = []

        def write():
            if self.put(voter, new_key(), "1"):
                acknowledged.append(time.monotonic() - start)

        def write_unless_acknowledged():
            if not acknowledged:
                background(write)
            return acknowledged

        return min(acknowledged) if poll(write_unless_acknowledged, OUTAGE_S, 0.05) else None

    def wait_until_writable(self, voters=None):
        """Returns whether each of the voters acknowledged a write."""
        voters = voters or self.voters
        return all(poll(lambda: self.put(voter, new_key(), "1"), OUTAGE_S) for voter in voters)


class Once(Cluster):
    METRICS_PORT = 22001
    API_PORT = 22002
    LEADER_CHANGES = "raft_once_leader_changes_total"

    def __init__(self, lab, voters):
        super().__init__(lab, voters)
        self.once = os.environ["ONCE"]
        secret, ticket = lab.directory / "secret", lab.directory / "ticket"
        voter_list = ",".join(f"{voter}={address(voter)}:22000" for voter in voters)
        self.cluster_options = ["--voters", voter_list, "--secret-file", secret]
        lab.run(CLIENT, self.once, "secret", "--out", secret)
        ticket.write_text(lab.run(CLIENT, self.once, "ticket", "--may", "admin", *self.cluster_options))
        lab.environment["ONCE_TICKET_FILE"] = ticket
        # The cluster is disposable, and its bootstrap is timed without an operator's step, as etcd's is.
        lab.environment["ONCE_EMPTY_DISK"] = "bootstrap"
        self.headers = {"Authorization": f"Bearer {ticket.read_text().strip()}"}

    def serve_command(self, voter):
        return [
            *(self.once, "serve", "--voter", voter, *self.cluster_options),
            *("--data-dir", self.data_dir(voter)),
            *("--health", f"127.0.0.1:{self.METRICS_PORT}"),
            *("--http", f"127.0.0.1:{self.API_PORT}"),
        ]

    def lock_command(self, name):
        return [self.once, "lock", name, "--"]

    def cell(self, voter, method, key, value=None):
        return self.lab.http(voter, self.API_PORT, method, f"/api/cells/{key}", value, self.headers)

    def put_request(self, key, value):
        """Returns the method and path, the headers and the body of a write."""
        return f"PUT /api/cells/{key}", self.headers, value

    def put(self, voter, key, value):
        return self.cell(voter, "PUT", key, value) == (200, value)

    def has(self, voter, key):
        return self.cell(voter, "GET", key)[0] == 200

    def is_leader(self, voter):
        _, status = self.lab.http(voter, self.METRICS_PORT, "GET", "/status")
        return bool(re.search(rf'"leader": ?"{voter}"', status))

    def prepare_replacement(self, voter):
        shutil.rmtree(self.data_dir(voter))

    def replace(self, voter, _last_key):
        """Starts an empty voter. Returns a function that reports whether it has caught up."""
        self.start(voter)
        command = self.lab.spawn(CLIENT, "replace", self.once, "members", "replace", voter)

        def has_caught_up():
            if command.poll():
                raise RuntimeError("`once members replace` failed; see --logs")
            return command.returncode == 0

        return has_caught_up

    def replace_by_hand(self, voter: str) -> int:
        """Makes an emptied voter vote again, and returns the number of commands."""
        self.start(voter)
        self.lab.run(CLIENT, self.once, "members", "replace", voter)
        return 1

    def rejoin(self, voter: str) -> bool:
        """Starts an emptied voter, and returns whether it has become a voter by itself."""
        self.start(voter, "--empty-disk", "rejoin")

        # A member is ready only when it votes.
        def is_ready() -> bool:
            return self.lab.http(voter, self.METRICS_PORT, "GET", "/readyz")[0] == 200

        return bool(poll(is_ready, REJOIN_TIMEOUT_S))


class Etcd(Cluster):
    METRICS_PORT = API_PORT = 22379
    LEADER_CHANGES = "etcd_server_leader_changes_seen_total"

    @staticmethod
    def peer_url(voter):
        return f"http://{address(voter)}:22380"

    def etcdctl(self, voters):
        return ["etcdctl", "--endpoints", ",".join(f"{address(v)}:{self.API_PORT}" for v in voters)]

    def serve_command(self, voter):
        return [
            *("etcd", "--name", voter, "--data-dir", self.data_dir(voter)),
            *("--listen-peer-urls", self.peer_url(voter)),
            *("--initial-advertise-peer-urls", self.peer_url(voter)),
            *("--listen-client-urls", f"http://0.0.0.0:{self.API_PORT}"),
            *("--advertise-client-urls", f"http://{address(voter)}:{self.API_PORT}"),
            *("--initial-cluster", ",".join(f"{v}={self.peer_url(v)}" for v in self.voters)),
        ]

    def lock_command(self, name):
        # The default of 2 s can expire while hundreds of processes start.
        return [*self.etcdctl(self.voters), "--dial-timeout=30s", "lock", name, "--"]

    def call(self, voter, method, request):
        return self.lab.http(voter, self.API_PORT, "POST", f"/v3/kv/{method}", json.dumps(request))

    @staticmethod
    def encode(text):
        return base64.b64encode(text.encode()).decode()

    def transaction(self, key, value):
        """Returns a request that writes a key unless it exists, as a write-once cell does."""
        key, value = self.encode(key), self.encode(value)
        return {
            "compare": [{"key": key, "target": "VERSION", "version": 0}],
            "success": [{"request_put": {"key": key, "value": value}}],
        }

    def put_request(self, key, value):
        return "POST /v3/kv/txn", {}, json.dumps(self.transaction(key, value))

    def put(self, voter, key, value):
        return self.call(voter, "txn", self.transaction(key, value))[0] == 200

    def has(self, voter, key):
        return '"kvs"' in self.call(voter, "range", {"key": self.encode(key), "serializable": True})[1]

    def is_leader(self, voter):
        return self.metric(voter, "etcd_server_is_leader") == 1

    def prepare_replacement(self, voter):
        shutil.rmtree(self.data_dir(voter))
        member = [*self.etcdctl(self.voters.replace(voter, "")), "member"]
        member_id = re.search(rf"^(\w+), started, {voter},", self.lab.run(CLIENT, *member, "list"), re.M)
        # etcd refuses membership changes until its members have been connected for 5 s.
        time.sleep(6)
        self.lab.run(CLIENT, *member, "remove", member_id[1])
        self.lab.run(CLIENT, *member, "add", voter, "--learner", "--peer-urls", self.peer_url(voter))

    def replace(self, voter, last_key):
        """Starts an empty learner. Returns a function that reports whether it has caught up."""
        self.start(voter, "--initial-cluster-state", "existing")
        return lambda: self.has(voter, last_key)

    def replace_by_hand(self, voter: str) -> int:
        """Makes an emptied member vote again, and returns the number of commands."""
        etcdctl = self.etcdctl(self.voters.replace(voter, ""))
        outputs: list[str] = []

        def attempt(*arguments: str) -> str | None:
            try:
                return self.lab.run(CLIENT, *etcdctl, "member", *arguments)
            except RuntimeError:
                return None

        # etcd refuses a change during an election, and a promotion before the learner has caught up.
        def member(*arguments: str) -> str:
            output = poll(lambda: attempt(*arguments), OUTAGE_S)
            if not output:
                raise RuntimeError(f"`etcdctl member {arguments[0]}` keeps failing")
            outputs.append(output)
            return output

        old_id = re.search(rf"^(\w+), started, {voter},", member("list"), re.M)[1]
        member("remove", old_id)
        added = member("add", voter, "--learner", "--peer-urls", self.peer_url(voter))

        self.start(voter, "--initial-cluster-state", "existing")
        member("promote", re.search(r"Member +(\w+) added", added)[1])
        return len(outputs)


SYSTEMS = {"raft-once": Once, "etcd": Etcd}
